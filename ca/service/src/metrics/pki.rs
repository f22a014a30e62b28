//! The Prometheus metrics of certificate issuers, the certificate inventory and CRLs. The gauges come from a sample, so
//! that a scrape does not read the inventory. They disappear while there is no sample.

use std::sync::Arc;

use parking_lot::Mutex;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use types::{CertificateIssuerName, Time};

/// The counter of CRL requests, and the sampled gauges.
#[derive(Debug, Default)]
pub struct PkiMetrics {
    crl_requests: Family<[(&'static str, &'static str); 1], Counter>,
    /// When the active API root expires, in Unix seconds.
    pub(crate) api_root_expiry: Gauge,
    gauges: Arc<Gauges>,
}

/// The issuers and the inventory at one time.
#[derive(Debug)]
pub struct PkiSample {
    /// Each issuer that has an active version: its name, the time from which it is due for renewal, and its expiry.
    pub issuers: Vec<(CertificateIssuerName, Time, Time)>,
    /// The number of certificates in each state.
    pub certificates: [(&'static str, usize); 3],
    /// The number of valid certificates that expire soon and were not renewed.
    pub expiring: usize,
}

#[derive(Debug, Default)]
struct Gauges(Mutex<Option<PkiSample>>);

impl PkiMetrics {
    /// Adds the metrics to `registry`.
    pub fn register(&self, registry: &mut Registry) {
        registry.register("crl_requests", "Requests for a CRL under /pki/, by outcome", self.crl_requests.clone());
        let help = "When the active API root expires";
        registry.register("api_root_expiry_timestamp_seconds", help, self.api_root_expiry.clone());
        registry.register_collector(Box::new(Arc::clone(&self.gauges)));
    }

    /// Counts a request whose outcome is `served`, `not_found` or `unavailable`.
    pub(crate) fn count_crl_request(&self, outcome: &'static str) {
        self.crl_requests.get_or_create(&[("outcome", outcome)]).inc();
    }

    /// Replaces or removes the gauges.
    pub fn set_sample(&self, sample: Option<PkiSample>) {
        *self.gauges.0.lock() = sample;
    }
}

impl Collector for Gauges {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> std::fmt::Result {
        let sample = self.0.lock();
        let Some(sample) = sample.as_ref() else { return Ok(()) };
        let mut family = |name: &str, help: &str, label: &str, values: Vec<(&str, u64)>| -> std::fmt::Result {
            let mut metric = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
            for (label_value, value) in values {
                metric.encode_family(&[(label, label_value)])?.encode_gauge(&value)?;
            }
            Ok(())
        };
        let values = sample.issuers.iter().map(|(name, due, _)| (name.as_str(), due.as_unix_seconds())).collect();
        let help = "Unix time from which a certificate issuer is due for renewal.";
        family("certificate_issuer_renewal_timestamp_seconds", help, "issuer", values)?;
        let values = sample.issuers.iter().map(|(name, _, end)| (name.as_str(), end.as_unix_seconds())).collect();
        let help = "Unix time at which a certificate issuer's active chain expires.";
        family("certificate_issuer_expiry_timestamp_seconds", help, "issuer", values)?;
        let values = sample.certificates.iter().map(|(state, count)| (*state, *count as u64)).collect();
        family("certificates", "Certificates in the inventory, by state.", "state", values)?;
        let help = "Valid certificates that expire within 30 days and were not renewed.";
        let mut metric = encoder.encode_descriptor("certificates_expiring", help, None, MetricType::Gauge)?;
        metric.encode_gauge(&(sample.expiring as u64))
    }
}

#[cfg(test)]
mod tests {
    use kernel::common::metrics::Metrics;

    use super::*;

    #[test]
    fn gauges_follow_the_sample() {
        let pki = PkiMetrics::default();
        let metrics = Metrics::new(|registry| pki.register(registry));
        let issuers = vec![(CertificateIssuerName::parse("corp").expect("valid name"), Time(5_000), Time(9_000))];
        let certificates = [("valid", 3), ("expired", 0), ("revoked", 1)];
        pki.set_sample(Some(PkiSample { issuers, certificates, expiring: 2 }));
        let text = metrics.render().expect("renders");
        for line in [
            "certificate_issuer_renewal_timestamp_seconds{issuer=\"corp\"} 5",
            "certificate_issuer_expiry_timestamp_seconds{issuer=\"corp\"} 9",
            "certificates{state=\"expired\"} 0",
            "certificates_expiring 2",
        ] {
            assert!(text.contains(&format!("\nchancery_{line}\n")), "{line} is missing from\n{text}");
        }
        pki.set_sample(None);
        assert!(!metrics.render().expect("renders").contains("chancery_certificate"));
    }
}
