"""Compiles the Java files of a scenario."""

import os

from harness import Lab
from tomcat import JVM_OPTIONS


def build(lab: Lab) -> list[str]:
    """Returns the `java` command with the class path."""
    classes = lab.directory.parent / "classes"
    if not classes.exists():
        lab.run(["javac", *(f"-J{option}" for option in JVM_OPTIONS), "-proc:none", "-d", classes, *lab.source.glob("*.java")])
    return ["java", *JVM_OPTIONS, "-cp", f"{classes}:{os.environ['CLASSPATH']}"]
