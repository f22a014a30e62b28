//! The kinds of attack, the rules that should find each, and the parameters that may be used for tuning.

use crate::records::{DAY, MINUTE};

/// A kind of attack. Each comment gives the unit of its speed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Kind {
    /// Decrypted records, as a multiple of the victim's afternoon rate, or of 10 a minute if that is more.
    BulkDecryption,
    /// Additional records over three days, as a multiple of what the victim usually decrypts.
    SlowExfiltration,
    /// Calls per minute.
    StolenCredential,
    /// Denied calls per minute.
    Probing,
    /// New destinations per minute.
    LateralMovement,
    /// Requests, as a multiple of the edge's afternoon rate, or of 30 a minute if that is more.
    TrafficSpike,
    /// Keys per minute.
    Ransomware,
    /// Requests per minute.
    RogueCertificate,
    /// Days since the identity's last use.
    DormantIdentity,
    /// Changes per minute.
    Tampering,
    /// Minutes of silence.
    SilentSource,
    /// Calls per minute.
    CanaryKey,
    /// Calls per minute.
    Indicator,
}

/// The seeds and attack speeds of a series of runs.
pub(super) struct ParameterSet {
    pub(super) name: &'static str,
    pub(super) first_seed: u64,
    /// The speeds of a kind, from blatant to stealthy. Successive attacks use them in turn.
    pub(super) speeds: fn(Kind) -> &'static [f64],
}

/// The parameters to use while working on the detectors.
pub(super) const TUNING: ParameterSet = ParameterSet {
    name: "tuning",
    first_seed: 1,
    speeds: |kind| match kind {
        Kind::BulkDecryption => &[200.0, 50.0, 20.0, 8.0],
        Kind::SlowExfiltration => &[2.0, 1.2, 0.8, 0.5],
        Kind::Probing | Kind::Ransomware => &[60.0, 10.0, 3.0, 1.0],
        Kind::LateralMovement => &[20.0, 4.0, 1.0, 0.2],
        Kind::TrafficSpike => &[100.0, 30.0, 15.0, 8.0],
        Kind::DormantIdentity => &[120.0, 80.0, 50.0, 35.0],
        Kind::SilentSource => &[240.0, 120.0, 60.0, 30.0],
        Kind::StolenCredential | Kind::RogueCertificate | Kind::Tampering | Kind::CanaryKey | Kind::Indicator => {
            &[30.0, 5.0, 1.0, 0.3]
        }
    },
};

impl Kind {
    pub(super) const ALL: [Self; 13] = [
        Self::BulkDecryption,
        Self::SlowExfiltration,
        Self::StolenCredential,
        Self::Probing,
        Self::LateralMovement,
        Self::TrafficSpike,
        Self::Ransomware,
        Self::RogueCertificate,
        Self::DormantIdentity,
        Self::Tampering,
        Self::SilentSource,
        Self::CanaryKey,
        Self::Indicator,
    ];

    /// Returns the rules whose findings count as a detection. The first one also names the kind in reports.
    pub(super) const fn rules(self) -> &'static [&'static str] {
        match self {
            Self::BulkDecryption => &["bulk-decryption", "slow-exfiltration"],
            Self::SlowExfiltration => &["slow-exfiltration", "bulk-decryption"],
            Self::StolenCredential => &["stolen-credential"],
            Self::Probing => &["probing"],
            Self::LateralMovement => &["lateral-movement", "new-service-edges"],
            Self::TrafficSpike => &["traffic-spike"],
            Self::Ransomware => &["ransomware"],
            Self::RogueCertificate => &["rogue-certificate"],
            Self::DormantIdentity => &["dormant-identity"],
            Self::Tampering => &["tampering"],
            Self::SilentSource => &["silent-source"],
            Self::CanaryKey => &["canary-key"],
            Self::Indicator => &["indicator-match"],
        }
    }

    pub(super) fn name(self) -> &'static str {
        self.rules().first().copied().unwrap_or_default()
    }

    /// Returns how long after an attack's last event an alert still counts as a detection.
    pub(super) const fn grace_period(self) -> u64 {
        if matches!(self, Self::SlowExfiltration) { DAY } else { 15 * MINUTE }
    }

    /// Returns whether steps against the subject can be safe. They are not for a forged ID, whose holder is innocent,
    /// for an agent, for an admin who changes a control, or for the volume of traffic, which cannot be throttled.
    pub(super) const fn permits_response(self) -> bool {
        !matches!(self, Self::RogueCertificate | Self::SilentSource | Self::Tampering | Self::TrafficSpike)
    }

    /// Returns whether the attack takes hours or days to become visible, whatever the detector.
    pub(super) const fn is_slow(self) -> bool {
        matches!(self, Self::SlowExfiltration | Self::SilentSource)
    }
}
