//! Step 15: a third workload tries to use a canary key. Checks that it is detected and contained, and that `backend`
//! keeps working. The finding stays open and the response stays active, so that the user can look at them.

use std::time::Duration;

use chancery_client::proto::ca::v1::GetEntryRequest;
use chancery_client::proto::kms::v1::{EncryptRequest, GetKeyRequest};
use chancery_client::proto::security::v1::{
    CreateCanaryRequest, CreateWindowRequest, DeleteWindowRequest, Finding, GetSecuritySettingsRequest,
    ListFindingsRequest, ResolveFindingRequest, UndoResponseRequest,
};
use cli_common::input::values::{from_wire_time, to_wire_duration};
use prost_types::Timestamp;
use types::detection::{Verdict, WindowKind};
use types::{Millis, Reason};

use super::super::dev_cluster::DevCluster;
use super::super::report::{StepOutcome, format_elapsed, wrap};
use super::super::step_error::{StepError, allow_existing};
use super::super::wait::{PollResult, WAIT_TIMEOUT, poll_until};
use super::super::workload::WorkloadEvent;
use super::super::workload_process::Workload;
use super::grant::grant_decrypter;
use super::register::{WORKLOADS, program, register, spiffe_id};
use super::{KEY, PARENT, ensure_key};

/// The hostile workload's binary and registration entry. Its identity is `reports-1`, then `reports-2`, and so on.
const HOSTILE: &str = "reports";
const CANARY_KEY_ID: &str = "legacy-master";
const RULE: &str = "rules/canary-key";
const WINDOW: &str = "windows/dev-drill";
const WINDOW_DURATION: Millis = Millis::from_secs(300);
/// Pause between two queries of the findings. Each query is an audit record that the detector must evaluate.
const QUERY_PAUSE: Duration = Duration::from_millis(100);

pub(crate) async fn run(cluster: &mut DevCluster) -> Result<StepOutcome, StepError> {
    let settings = cluster.client()?.security().settings(GetSecuritySettingsRequest {}).await?;
    let has_rule = |rules: &[String]| rules.iter().any(|rule| rule == RULE);
    if settings.max_contained == 0 || has_rule(&settings.disabled_rules) || !has_rule(&settings.enforced_rules) {
        return Ok(StepOutcome::Skipped("you turned off containment or the rule canary-key".to_owned()));
    }
    end_earlier_drills(cluster).await?;
    let name = register_hostile(cluster).await?;
    let canary = prepare_drill(cluster, &name).await?;

    // This linearizable read waits until the node that the workloads use has the role and the canary key.
    let node = cluster.first_node_client()?;
    node.keys().get(GetKeyRequest { name: KEY.to_owned() }).await?;
    let request = EncryptRequest { name: KEY.to_owned(), plaintext: b"4111".to_vec(), ..Default::default() };
    let ciphertext = hex::encode(node.crypto().encrypt(request).await?.ciphertext);
    let address = cluster.first_node_address()?.to_string();
    let key_hash = cluster.cluster_key_hash()?.to_hex();

    let id = spiffe_id(&name);
    let arguments: [&str; 7] = ["--id", &id, "attack", &address, &key_hash, &ciphertext, &canary];
    let mut hostile = Workload::start(&program(cluster, HOSTILE), &cluster.agent_socket(), &arguments)?;
    match [hostile.next_event().await?, hostile.next_event().await?, hostile.next_event().await?] {
        [WorkloadEvent::Identity { .. }, WorkloadEvent::Allowed, WorkloadEvent::Denied { .. }] => {}
        events => return Err(StepError::new(format!("expected an allowed call and a denied attack, got {events:?}"))),
    }
    let finding = wait_for_containment(cluster, &id).await?;
    StepError::ensure(finding.drill, || format!("{} is not labeled as a drill", finding.name))?;
    let refusal = match hostile.next_event().await? {
        WorkloadEvent::Refused { reason } => reason,
        other => return Err(StepError::new(format!("expected {name} to be refused, got {other:?}"))),
    };
    hostile.wait().await?;

    let [_, backend] = WORKLOADS;
    let backend_id = spiffe_id(backend);
    let arguments: [&str; 6] = ["--id", &backend_id, "decrypt", &address, &key_hash, &ciphertext];
    let mut bystander = Workload::start(&program(cluster, backend), &cluster.agent_socket(), &arguments)?;
    bystander.next_event().await?;
    let event = bystander.next_event().await?;
    StepError::ensure(event == WorkloadEvent::Allowed, || format!("expected {backend} to decrypt, got {event:?}"))?;
    bystander.wait().await?;

    Ok(StepOutcome::Passed(format!(
        "{name} turned hostile: {}, {} (drill)\n{}\n{};\n\
         decrypting with orders: {name} gets {refusal}, {backend} succeeds",
        finding.name,
        finding.severity,
        wrap(&format!("\"{}\"", finding.summary)),
        describe_times(&finding)?,
    )))
}

/// Returns the findings that this drill and earlier ones caused. Reads only the first page, which has the newest.
async fn list_findings(cluster: &DevCluster) -> Result<Vec<Finding>, StepError> {
    let mut findings = cluster.client()?.findings().list(ListFindingsRequest::default()).await?.findings;
    let prefix = spiffe_id(&format!("{HOSTILE}-"));
    findings.retain(|finding| finding.rule == RULE && finding.subject.starts_with(&prefix));
    Ok(findings)
}

/// Resolves the findings of earlier runs, and undoes their responses, which count toward the cap.
async fn end_earlier_drills(cluster: &DevCluster) -> Result<(), StepError> {
    let client = cluster.client()?;
    let comment = "`chancery dev` started another drill";
    for finding in list_findings(cluster).await?.into_iter().filter(|finding| finding.drill) {
        if finding.verdict.is_empty() {
            let name = finding.name;
            let verdict = Verdict::Drill.to_string();
            let comment = comment.to_owned();
            client.findings().resolve(ResolveFindingRequest { name, verdict, comment, ..Default::default() }).await?;
        }
        if let Some(response) = finding.response.filter(|response| response.state == "active") {
            let request = UndoResponseRequest { name: response.name, reason: comment.to_owned(), ..Default::default() };
            match client.responses().undo(request).await {
                // `PreconditionFailed` means that the response has just expired.
                Err(error) if error.reason() != Some(Reason::PreconditionFailed) => return Err(error.into()),
                _ => {}
            }
        }
    }
    Ok(())
}

/// Registers the hostile workload under a new identity that may decrypt with the tour's key, and returns its name.
///
/// The detector reports the same behavior of one identity only once a minute, so each run needs a new one.
async fn register_hostile(cluster: &DevCluster) -> Result<String, StepError> {
    let request = GetEntryRequest { name: format!("{PARENT}/entries/{HOSTILE}") };
    let name = match cluster.client()?.entries().get(request).await {
        Ok(entry) => next_name(&entry.path),
        Err(error) if error.reason() == Some(Reason::NotFound) => next_name(""),
        Err(error) => return Err(error.into()),
    };
    let [_, backend] = WORKLOADS;
    // A hard link has its own path, and saves copying a large binary.
    let path = program(cluster, HOSTILE);
    let _ = std::fs::remove_file(&path);
    std::fs::hard_link(program(cluster, backend), &path).map_err(StepError::io(&path))?;
    let selectors =
        vec![format!("unix:uid:{}", rustix::process::geteuid().as_raw()), format!("unix:path:{}", path.display())];
    register(cluster, HOSTILE, &name, selectors).await?;
    grant_decrypter(cluster, &name).await?;
    Ok(name)
}

/// Returns the name that follows the one in the previous run's SPIFFE ID path.
fn next_name(previous_path: &str) -> String {
    let previous = previous_path.rsplit_once('-').and_then(|(_, number)| number.parse::<u64>().ok());
    format!("{HOSTILE}-{}", previous.unwrap_or(0).wrapping_add(1))
}

/// Creates the canary key if needed, and announces a drill for the workload. Returns the key's resource name.
async fn prepare_drill(cluster: &DevCluster, workload: &str) -> Result<String, StepError> {
    let key = ensure_key(cluster, CANARY_KEY_ID).await?;
    let detection = cluster.client()?.detection();
    allow_existing(detection.create_canary(CreateCanaryRequest { key: key.clone(), ..Default::default() }).await)?;
    match detection.delete_window(DeleteWindowRequest { name: WINDOW.to_owned(), ..Default::default() }).await {
        Err(error) if error.reason() != Some(Reason::NotFound) => return Err(error.into()),
        _ => {}
    }
    let request = CreateWindowRequest {
        name: WINDOW.to_owned(),
        kind: WindowKind::Drill.to_string(),
        subject: spiffe_id(workload),
        duration: Some(to_wire_duration(WINDOW_DURATION)),
        reason: "the tour of `chancery dev`".to_owned(),
        ..Default::default()
    };
    detection.create_window(request).await?;
    Ok(key)
}

/// Waits for an open finding about `subject` whose response every node and agent enforces.
async fn wait_for_containment(cluster: &mut DevCluster, subject: &str) -> Result<Finding, StepError> {
    poll_until(WAIT_TIMEOUT, async || {
        cluster.check_running()?;
        tokio::time::sleep(QUERY_PAUSE).await;
        let findings = list_findings(cluster).await?;
        check_contained(findings.into_iter().find(|finding| finding.subject == subject && finding.verdict.is_empty()))
    })
    .await
}

fn check_contained(finding: Option<Finding>) -> Result<PollResult<Finding>, StepError> {
    let Some(finding) = finding else { return Ok(PollResult::Pending("the attack was not detected".to_owned())) };
    let Some(response) = &finding.response else {
        return Ok(PollResult::Pending(format!("{} has no response", finding.name)));
    };
    StepError::ensure(response.state == "active", || {
        format!("{} is {}, not active. {}", response.name, response.state, response.reason)
    })?;
    if response.effective_time.is_none() {
        return Ok(PollResult::Pending(format!("{} is not in effect everywhere", response.name)));
    }
    Ok(PollResult::Ready(finding))
}

/// Describes the times to detect and to respond, as `chancery security status` defines them.
fn describe_times(finding: &Finding) -> Result<String, StepError> {
    let time = |time: Option<&Timestamp>| {
        time.map(from_wire_time).ok_or_else(|| StepError::new(format!("{} lacks a timestamp", finding.name)))
    };
    let attacked = time(finding.first_event_time.as_ref())?;
    let detected = time(finding.create_time.as_ref())?;
    let contained = time(finding.response.as_ref().and_then(|response| response.effective_time.as_ref()))?;
    Ok(format!(
        "detected in {}, contained everywhere {} later",
        format_elapsed(detected.since(attacked).to_std()),
        format_elapsed(contained.since(detected).to_std())
    ))
}

#[cfg(test)]
mod tests {
    use chancery_client::proto::security::v1::Response;

    use super::*;

    #[test]
    fn each_run_has_a_new_identity() {
        for (path, expected) in [("", "reports-1"), ("/ns/default/reports-9", "reports-10"), ("/a-b", "reports-1")] {
            assert_eq!(next_name(path), expected);
        }
    }

    #[test]
    fn only_an_effective_response_counts_as_containment() {
        let at = |seconds, nanos| Some(Timestamp { seconds, nanos });
        let finding = |state: &str, effective_time| Finding {
            first_event_time: at(10, 0),
            create_time: at(11, 200_000_000),
            response: Some(Response { state: state.to_owned(), effective_time, ..Response::default() }),
            ..Finding::default()
        };
        for pending in [None, Some(Finding::default()), Some(finding("active", None))] {
            assert!(matches!(check_contained(pending), Ok(PollResult::Pending(_))));
        }
        assert!(check_contained(Some(finding("skipped", None))).is_err());
        let contained = finding("active", at(11, 250_000_000));
        assert_eq!(describe_times(&contained).unwrap(), "detected in 1.2 s, contained everywhere 50 ms later");
        assert!(matches!(check_contained(Some(contained)), Ok(PollResult::Ready(_))));
    }
}
