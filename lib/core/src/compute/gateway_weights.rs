//! Splits the endpoints behind gateways into per-gateway load-balancing weights.

use crate::view::MILLI_WEIGHT;

/// One gateway's share of the endpoints of one port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct GatewayShare {
    /// The gateway's load-balancing weight, as its share of the endpoints in whole endpoints; at least 1.
    pub(super) weight: u32,
    /// The gateway's load-balancing weight in thousandths of an endpoint. Set if the whole-number weight of this or another
    /// gateway was rounded up to 1.
    pub(super) milli: Option<u32>,
}

/// The load-balancing weight of the gateway at `index`: its share of the endpoints. It is never 0, because callers do not
/// fail over to a gateway without a share.
pub(super) fn share(endpoints: u32, weights: &[u32], index: usize) -> GatewayShare {
    let whole = split(endpoints, weights);
    let milli =
        whole.contains(&0).then(|| split(endpoints.saturating_mul(MILLI_WEIGHT), weights)[index].max(1));
    GatewayShare { weight: whole[index].max(1), milli }
}

/// Splits `total` in proportion to `weights` by the largest remainder method, so the shares sum to exactly `total`. Ties go
/// to the earlier weight. If all weights are 0, all shares are 0.
fn split(total: u32, weights: &[u32]) -> Vec<u32> {
    let sum: u64 = weights.iter().map(|w| u64::from(*w)).sum();
    if sum == 0 {
        return vec![0; weights.len()];
    }
    let exact = |w: &u32| u64::from(total) * u64::from(*w);
    // Each gateway's share is at most `total`, so the conversion to `u32` cannot fail.
    let mut shares: Vec<u32> =
        weights.iter().map(|w| u32::try_from(exact(w) / sum).unwrap_or(total)).collect();
    let assigned: u32 = shares.iter().sum();
    let mut order: Vec<usize> = (0..weights.len()).filter(|i| weights[*i] > 0).collect();
    order.sort_by_key(|i| (std::cmp::Reverse(exact(&weights[*i]) % sum), *i));
    for i in order.into_iter().take((total - assigned) as usize) {
        shares[i] += 1;
    }
    shares
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn a_split_follows_the_weights() {
        assert_eq!(split(7, &[1, 1]), [4, 3]);
        assert_eq!(split(1, &[1, 3]), [0, 1]);
        assert_eq!(split(10, &[0, 5, 5]), [0, 5, 5]);
        assert_eq!(split(10, &[0, 0]), [0, 0]);
        assert_eq!(split(3, &[]), [0u32; 0]);
    }

    proptest! {
        #[test]
        fn a_split_sums_to_the_total_and_is_fair(total in 0u32..5000, weights in prop::collection::vec(0u32.., 1..70)) {
            let shares = split(total, &weights);
            let sum: u64 = weights.iter().map(|w| u64::from(*w)).sum();
            if sum == 0 { return Ok(()); }
            prop_assert_eq!(shares.iter().sum::<u32>(), total);
            for (share, weight) in shares.iter().zip(&weights) {
                let floor = u64::from(total) * u64::from(*weight) / sum;
                prop_assert!(u64::from(*share) == floor || u64::from(*share) == floor + 1);
                prop_assert!(*weight > 0 || *share == 0);
            }
        }
    }
}
