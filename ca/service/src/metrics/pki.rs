//! The Prometheus metrics of the certificate inventory and CRLs. The gauges come from a sample, so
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

/// The counters of CRL and OCSP requests, and the sampled gauges.
#[derive(Debug, Default)]
pub struct PkiMetrics {
    crl_requests: Family<[(&'static str, &'static str); 1], Counter>,
    pub(crate) issuer_hsm_unavailable: Gauge,
    ocsp_requests: Family<[(&'static str, &'static str); 1], Counter>,
    gauges: Arc<Gauges>,
}

/// The inventory at one time.
#[derive(Debug)]
pub struct PkiSample {
    /// The number of certificates in each state.
    pub certificates: [(&'static str, usize); 3],
    /// The number of valid certificates that expire soon and were not renewed.
    pub expiring: usize,
    /// If SVIDs have a lasting root: for how many more seconds they chain to it without the issuer, and the number of
    /// authorities that wait for the issuer's certificate.
    pub lasting_root: Option<(u64, usize)>,
}

#[derive(Debug, Default)]
struct Gauges(Mutex<Option<PkiSample>>);

impl PkiMetrics {
    /// Adds the metrics to `registry`.
    pub fn register(&self, registry: &mut Registry) {
        registry.register("crl_requests", "Requests for a CRL under /pki/, by outcome", self.crl_requests.clone());
        let help = "1 if this node cannot use the HSM key of a certificate issuer";
        registry.register("issuer_hsm_unavailable", help, self.issuer_hsm_unavailable.clone());
        registry.register("ocsp_requests", "OCSP requests, by outcome", self.ocsp_requests.clone());
        registry.register_collector(Box::new(Arc::clone(&self.gauges)));
    }

    /// Counts a request whose outcome is `served`, `not_found` or `unavailable`.
    pub(crate) fn count_crl_request(&self, outcome: &'static str) {
        self.crl_requests.get_or_create(&[("outcome", outcome)]).inc();
    }

    pub(crate) fn count_ocsp_request(&self, outcome: &'static str) {
        self.ocsp_requests.get_or_create(&[("outcome", outcome)]).inc();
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
        let help = "Certificates in the inventory, by state.";
        let mut metric = encoder.encode_descriptor("certificates", help, None, MetricType::Gauge)?;
        for (state, count) in sample.certificates {
            metric.encode_family(&[("state", state)])?.encode_gauge(&(count as u64))?;
        }
        let help = "Valid certificates that expire within 30 days and were not renewed.";
        let mut metric = encoder.encode_descriptor("certificates_expiring", help, None, MetricType::Gauge)?;
        metric.encode_gauge(&(sample.expiring as u64))?;
        let Some((seconds, uncertified)) = sample.lasting_root else { return Ok(()) };
        let help = "How long new SVIDs still chain to the lasting root if its issuer signs nothing more.";
        encoder
            .encode_descriptor("svid_chain_remaining_seconds", help, None, MetricType::Gauge)?
            .encode_gauge(&seconds)?;
        let help = "Authorities that wait for a certificate from the issuer of the lasting root.";
        let mut metric = encoder.encode_descriptor("authorities_uncertified", help, None, MetricType::Gauge)?;
        metric.encode_gauge(&(uncertified as u64))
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
        let certificates = [("valid", 3), ("expired", 0), ("revoked", 1)];
        pki.set_sample(Some(PkiSample { certificates, expiring: 2, lasting_root: Some((60, 1)) }));
        let text = metrics.render().expect("renders");
        for line in ["certificates{state=\"expired\"} 0", "certificates_expiring 2", "svid_chain_remaining_seconds 60"]
        {
            assert!(text.contains(&format!("\nchancery_{line}\n")), "{line} is missing from\n{text}");
        }
        pki.set_sample(None);
        assert!(!metrics.render().expect("renders").contains("chancery_certificate"));
    }
}
