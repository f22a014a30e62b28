//! The leader asks the issuers that attestors believe for their keys, where nobody has given them: an identity provider changes them without a word, and no
//! machine could join from then on.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use audit::{Detail, Event, Outcome, Text};
use ca::attest::TokenIssuer;
use ca::{Endpoint, EndpointProfile, Trusted};
use futures::future::join_all;
use state::{AttestorChange, Command, rows};
use types::limits::{BUNDLE_REFRESH_MIN, ISSUER_KEYS_REFRESH};
use types::{Action, AttestorName, Principal, Reason, Refusal, Revision};

use crate::clock;
use crate::core::{StateView, own_proposal};
use crate::federating::fetch_error;
use crate::leading::Leading;

/// How often it is looked whom to ask.
const TICK: Duration = Duration::from_secs(1);

/// When an issuer is to be asked next, as long as its attestor is what it was.
type Turns = BTreeMap<AttestorName, (Revision, Instant)>;

impl Leading {
    /// Keys of issuers, until the node closes.
    pub(crate) async fn run_issuers(self) {
        let mut turns = Turns::new();
        while self.next_turn(TICK).await {
            let state = self.core.state();
            turns.retain(|name, _| state.attestor(name).is_some());
            let due: Vec<_> =
                state.attestors().filter_map(|(name, row)| Some((name, row, due(name, row, &turns)?))).collect();
            let asked = due.into_iter().map(|(name, row, issuer)| {
                let learning = self.learn_keys(&state, name, row, issuer);
                async move { (name.clone(), row.revision, learning.await) }
            });
            for (name, revision, learnt) in join_all(asked).await {
                let pause = if learnt { ISSUER_KEYS_REFRESH } else { BUNDLE_REFRESH_MIN };
                turns.insert(name, (revision, Instant::now() + pause.to_std()));
            }
        }
    }

    /// Whether the issuer has said what its keys are. When not, the audit log says why.
    async fn learn_keys(
        &self,
        state: &StateView,
        name: &AttestorName,
        row: &rows::Attestor,
        issuer: &TokenIssuer,
    ) -> bool {
        let fetched = self.keys_of(state, issuer).await;
        let error = fetched.as_ref().err().map(|why| fetch_error(why));
        if error != row.fetch_error {
            let change = AttestorChange::SetFetchError { name: name.clone(), revision: row.revision, error };
            self.store_fetch_error(Command::Attestors(change)).await;
        }
        let keys = match fetched {
            Ok(keys) if keys == issuer.keys => return true,
            Ok(keys) => keys,
            Err(why) => {
                tracing::warn!(attestor = %name, why, "the keys of an issuer could not be fetched");
                let mut event = Event::allowed(clock::now(), Principal::Node(self.core.node), Action::LearnKeys);
                event.resource = Text::clipped(&format!("attestors/{name}"));
                event.outcome = Outcome::Fail(Reason::NotFound);
                event.detail = Detail::new().text("issuer", &issuer.issuer).text("why", &why);
                // Nobody waits for an answer that the record would hold up.
                let _unrecorded = self.core.record(event).await;
                return false;
            }
        };
        let learn = AttestorChange::LearnKeys { name: name.clone(), revision: row.revision, keys };
        let proposed = self.core.propose(&own_proposal(self.core.node, Command::Attestors(learn))).await;
        match proposed.map_err(Refusal::from).and_then(|applied| applied.reply) {
            Ok(_) => tracing::info!(attestor = %name, "the keys of an issuer are known"),
            Err(refusal) => tracing::debug!(attestor = %name, %refusal, "the keys of an issuer were not taken"),
        }
        true
    }

    async fn keys_of(&self, state: &StateView, issuer: &TokenIssuer) -> Result<String, String> {
        let at = |url| Endpoint { url, profile: EndpointProfile::Web };
        let configuration = self.fetch(state, &at(issuer.configuration_url())).await;
        let configuration = configuration.map_err(|why| format!("discovery document: {why}"))?;
        let keys = at(issuer.keys_url(&configuration)?);
        keys.check().map_err(|refusal| refusal.message)?;
        let keys = self.fetch(state, &keys).await.map_err(|why| format!("JWKS at {}: {why}", keys.url))?;
        TokenIssuer::read_keys(&keys).map_err(|refusal| refusal.message)?;
        Ok(keys)
    }
}

/// The issuer, when it is to be asked: at once when its attestor is new or was set anew.
fn due<'a>(name: &AttestorName, row: &'a rows::Attestor, turns: &Turns) -> Option<&'a TokenIssuer> {
    let Trusted::Issuer(issuer) = &row.attestor.trusted else { return None };
    let waits = turns.get(name).is_some_and(|(revision, next)| *revision == row.revision && Instant::now() < *next);
    (issuer.discovered && !waits).then_some(issuer)
}
