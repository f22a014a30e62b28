//! The parameters for published results. Do not run them while tuning the detectors.
//!
//! The speeds lie between those of the tuning set, and beyond them at both ends.

use super::kinds::{Kind, ParameterSet};

pub(super) const HELD_OUT: ParameterSet = ParameterSet {
    name: "held-out",
    first_seed: 1_000_001,
    speeds: |kind| match kind {
        Kind::BulkDecryption => &[500.0, 100.0, 30.0, 12.0, 6.0],
        Kind::SlowExfiltration => &[3.0, 1.5, 1.0, 0.65, 0.4],
        Kind::Probing | Kind::Ransomware => &[200.0, 25.0, 5.0, 1.5, 0.7],
        Kind::LateralMovement => &[60.0, 10.0, 2.0, 0.5, 0.15],
        Kind::TrafficSpike => &[300.0, 50.0, 20.0, 10.0, 6.0],
        Kind::DormantIdentity => &[170.0, 100.0, 65.0, 42.0, 31.0],
        Kind::SilentSource => &[480.0, 180.0, 90.0, 45.0, 24.0],
        Kind::StolenCredential | Kind::RogueCertificate | Kind::Tampering | Kind::CanaryKey | Kind::Indicator => {
            &[60.0, 10.0, 2.0, 0.5, 0.2]
        }
    },
};

#[cfg(test)]
mod tests {
    use super::*;
    use crate::simulate::kinds::TUNING;

    #[test]
    fn held_out_speeds_alternate_with_tuning_speeds() {
        for kind in Kind::ALL {
            let (held_out, tuning) = ((HELD_OUT.speeds)(kind), (TUNING.speeds)(kind));
            assert_eq!(held_out.len(), tuning.len() + 1);
            assert!(held_out.windows(2).zip(tuning).all(|(pair, speed)| pair[0] > *speed && *speed > pair[1]));
        }
    }
}
