//! Tests of the objects of a Gateway.
