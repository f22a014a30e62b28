//! Background load for the failover step: decryption and SVID issuance through clients that fail over.

use std::time::Duration;

use chancery_client::envelope::{KeyProvider as _, KmsKeyProvider};
use chancery_client::proto::ca::v1::IssueX509SvidRequest;
use chancery_client::{Client, certificate_request};
use crypto::sign::P256Signer;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::super::dev_cluster::{DevCluster, DevPrincipal};
use super::super::sample::{Sample, sample_binding};
use super::super::step_error::StepError;
use super::PARENT;
use super::register::spiffe_id;

/// Pause between a client's requests: short enough to keep requests in flight, long enough not to starve the nodes on
/// two cores.
const DECRYPT_PAUSE: Duration = Duration::from_millis(4);
const ISSUE_PAUSE: Duration = Duration::from_millis(30);
/// Maximum number of distinct errors to report.
const REPORTED_ERRORS_MAX: usize = 3;

/// The running load tasks.
#[derive(Debug)]
pub(crate) struct Load {
    tasks: JoinSet<()>,
    stop: watch::Sender<bool>,
    counts: watch::Receiver<Counts>,
}

/// Successful requests and errors, summed over all load tasks.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Counts {
    pub(crate) decrypts: u64,
    pub(crate) svids: u64,
    pub(crate) errors: Vec<String>,
}

/// The request that a load task repeats.
#[derive(Clone)]
enum Call {
    Decrypt(KmsKeyProvider, Sample),
    Issue(Client),
}

impl Load {
    /// Starts clients that each prefer a different node, so that some are affected whichever node is killed. They
    /// keep the SDK's default timeout, so an outage that an application would notice fails the step.
    ///
    /// SVIDs are requested directly with the agent's credentials, because the agent would serve them from its cache
    /// without contacting the cluster.
    pub(crate) async fn start(cluster: &DevCluster) -> Result<Self, StepError> {
        let (counts_tx, counts) = watch::channel(Counts::default());
        let (stop, stopped) = watch::channel(false);
        let mut tasks = JoinSet::new();
        let mut endpoints = cluster.endpoints()?;
        for _ in 0..endpoints.len() {
            let client = cluster.connect_as(DevPrincipal::Operator, endpoints.clone()).await?;
            let call = Call::Decrypt(KmsKeyProvider::decrypt_only(client), cluster.sample()?.clone());
            tasks.spawn(repeat(call, counts_tx.clone(), stopped.clone()));
            let issue = Call::Issue(cluster.connect_as(DevPrincipal::Agent, endpoints.clone()).await?);
            tasks.spawn(repeat(issue, counts_tx.clone(), stopped.clone()));
            endpoints.rotate_left(1);
        }
        Ok(Self { tasks, stop, counts })
    }

    /// Returns the counts so far.
    pub(crate) fn counts(&self) -> Counts {
        self.counts.borrow().clone()
    }

    /// Stops the load, waits for requests in flight, and returns the final counts.
    pub(crate) async fn stop(mut self) -> Result<Counts, StepError> {
        self.stop.send_replace(true);
        while let Some(result) = self.tasks.join_next().await {
            result?;
        }
        Ok(self.counts())
    }
}

async fn repeat(call: Call, counts: watch::Sender<Counts>, stopped: watch::Receiver<bool>) {
    while !*stopped.borrow() {
        let outcome = call.execute().await;
        counts.send_modify(|counts| counts.add(&call, outcome));
        sleep(call.pause()).await;
    }
}

impl Call {
    async fn execute(&self) -> Result<(), StepError> {
        match self {
            Self::Decrypt(keys, sample) => {
                let decrypted = keys.decrypt(&sample.unary_ciphertext, &sample_binding()?).await?;
                StepError::ensure(decrypted.plaintext.expose() == sample.prefix.as_slice(), || {
                    "decryption returned the wrong plaintext".to_owned()
                })
            }
            Self::Issue(client) => {
                let csr = certificate_request(&P256Signer::generate())?;
                let request =
                    IssueX509SvidRequest { entry: format!("{PARENT}/entries/frontend"), csr, ..Default::default() };
                let issued = client.svids().issue_x509(request).await?;
                StepError::ensure(issued.spiffe_id == spiffe_id("frontend") && !issued.chain.is_empty(), || {
                    format!("unexpected certificate for `{}`", issued.spiffe_id)
                })
            }
        }
    }

    fn pause(&self) -> Duration {
        match self {
            Self::Decrypt(..) => DECRYPT_PAUSE,
            Self::Issue(_) => ISSUE_PAUSE,
        }
    }
}

impl Counts {
    fn add(&mut self, call: &Call, outcome: Result<(), StepError>) {
        match (outcome, call) {
            (Ok(()), Call::Decrypt(..)) => self.decrypts += 1,
            (Ok(()), Call::Issue(_)) => self.svids += 1,
            (Err(error), _) => self.errors.push(error.to_string()),
        }
    }

    /// Fails if any request failed.
    pub(crate) fn check(&self) -> Result<(), StepError> {
        let mut distinct = self.errors.clone();
        distinct.sort();
        distinct.dedup();
        distinct.truncate(REPORTED_ERRORS_MAX);
        StepError::ensure(self.errors.is_empty(), || {
            format!("clients saw {} errors, such as: {}", self.errors.len(), distinct.join("; "))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_error_fails_load_check() {
        let none = Counts { decrypts: 9, ..Counts::default() };
        assert!(none.check().is_ok());
        let one = Counts { errors: vec!["b".to_owned(), "a".to_owned(), "b".to_owned()], ..none };
        assert_eq!(one.check().expect_err("errors").to_string(), "clients saw 3 errors, such as: a; b");
    }
}
