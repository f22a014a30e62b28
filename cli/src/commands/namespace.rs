//! `chancery namespace`.

use std::collections::BTreeSet;

use chancery_client::proto::cluster::v1::{
    CreateNamespaceRequest, DestroyNamespaceRequest, GetNamespaceRequest, ListNamespacesRequest, Namespace,
    ReleaseNamespaceRequest, RestoreNamespaceRequest, UpdateNamespaceRequest,
};
use clap::builder::PossibleValuesParser;
use clap::{Args, Subcommand};
use types::{Millis, NamespaceName, Profile, Reason};

use super::pages::{Filtered, PAGE_SIZE, all};
use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::namespace_views::NamespaceView;
use crate::output::{Format, line};
use crate::values::{duration, to_wire_duration};
use crate::views::List;

/// The verbs of `namespace`.
#[derive(Subcommand, Debug)]
pub(crate) enum NamespaceCommand {
    /// Create a namespace
    Create(CreateArgs),
    /// List the namespaces
    List(Filtered),
    /// Describe a namespace
    Describe {
        /// Which
        name: NamespaceName,
    },
    /// Change the settings of a namespace; what is not named stays
    Update(UpdateArgs),
    /// Let a namespace be used that was restored from a backup
    ///
    /// A restore without a ledger that accounts for what came after the backup quarantines every namespace: its keys are not
    /// used, not even to decrypt, and nothing is issued for its entries. Look through the keys, entries, operators and agents
    /// first: what was destroyed or revoked after the backup is back, and is to be destroyed and revoked again.
    Release {
        /// Which
        name: NamespaceName,
    },
    /// Close a namespace, and destroy its key-encryption key when the waiting period is over
    ///
    /// When this command has ended nothing in it is used on any node: no key encrypts, decrypts or signs, and nothing is issued for its
    /// entries. Until the waiting period is over `namespace restore` takes that back, and all is as it was. Then its key is destroyed, and
    /// with it every key in it, for good, whatever their number; the name stays taken. The receipt, in `namespace describe`, says
    /// which nodes have erased it and which backups may still hold it.
    Destroy(DestroyArgs),
    /// Take back that a namespace is to be destroyed: what was used in it is used again
    Restore {
        /// Which
        name: NamespaceName,
    },
}

/// Arguments of `namespace destroy`.
#[derive(Args, Debug)]
pub(crate) struct DestroyArgs {
    /// Which
    name: NamespaceName,
    /// From now to the destruction, for example 7d; 30d or the namespace's floor when absent
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    waiting_period: Option<Millis>,
    /// Have every node erase it from its disk as soon as it is destroyed, not within 24 hours
    #[arg(long)]
    now: bool,
    /// Although a key in it was used in the last 7 days, or may have been: whoever uses one is refused at once
    #[arg(long)]
    force: bool,
}

/// A bound, or none.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Most(Option<u32>);

fn most(text: &str) -> Result<Most, String> {
    if text == "none" {
        return Ok(Most(None));
    }
    text.parse().map(|number| Most(Some(number))).map_err(|_| "give a number or `none`".to_owned())
}

/// What may be typed for something that is signed.
fn profiles() -> PossibleValuesParser {
    PossibleValuesParser::new(Profile::ALL.map(Profile::as_str))
}

/// Arguments of `namespace create`.
#[derive(Args, Debug)]
pub(crate) struct CreateArgs {
    /// Which
    name: NamespaceName,
    /// No rotation period of its keys may be shorter
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    rotation_floor: Option<Millis>,
    /// DNS suffix that its entries may use; may be repeated
    #[arg(long = "dns-suffix", value_name = "SUFFIX", value_parser = crate::values::lowercase)]
    dns_suffixes: Vec<String>,
    /// No key of it is destroyed sooner after `key destroy`, for example 7d; 24h when a namespace is made without
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    waiting_period_floor: Option<Millis>,
    /// Most keys, destroyed ones not counted; 100000 without a number, or with `none`
    #[arg(long, value_name = "N", value_parser = most)]
    max_keys: Option<Most>,
    /// Most entries; 100000 without a number, or with `none`
    #[arg(long, value_name = "N", value_parser = most)]
    max_entries: Option<Most>,
    /// What every process of its entries must have beside what they say, for example unix:uid:1000; may be repeated
    #[arg(long = "selector", value_name = "SELECTOR")]
    selectors: Vec<String>,
    /// Have nothing of this kind signed in it; may be repeated
    #[arg(long = "deny-profile", value_name = "PROFILE", value_parser = profiles())]
    denied_profiles: Vec<String>,
}

/// Arguments of `namespace update`.
#[derive(Args, Debug)]
pub(crate) struct UpdateArgs {
    /// Which
    name: NamespaceName,
    #[command(flatten)]
    changes: Changes,
}

/// What `namespace update` changes: something at least.
#[derive(Args, Debug, Default)]
#[group(required = true, multiple = true)]
pub(crate) struct Changes {
    /// No rotation period of its keys may be shorter
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    rotation_floor: Option<Millis>,
    /// Let its entries use this DNS suffix beside those that they may use; may be repeated
    #[arg(long = "dns-suffix", value_name = "SUFFIX", value_parser = crate::values::lowercase)]
    dns_suffixes: Vec<String>,
    /// Take this DNS suffix back; may be repeated
    #[arg(long = "remove-dns-suffix", value_name = "SUFFIX", value_parser = crate::values::lowercase)]
    removed: Vec<String>,
    /// No key of it is destroyed sooner after `key destroy`, for example 7d
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    waiting_period_floor: Option<Millis>,
    /// Most keys, destroyed ones not counted; 100000 without a number, or with `none`
    #[arg(long, value_name = "N", value_parser = most)]
    max_keys: Option<Most>,
    /// Most entries; 100000 without a number, or with `none`
    #[arg(long, value_name = "N", value_parser = most)]
    max_entries: Option<Most>,
    /// Have every process of its entries have this, too, for example unix:uid:1000; may be repeated
    #[arg(long = "selector", value_name = "SELECTOR")]
    selectors: Vec<String>,
    /// Do without this one; may be repeated
    #[arg(long = "remove-selector", value_name = "SELECTOR")]
    removed_selectors: Vec<String>,
    /// Have nothing of this kind signed in it any more; what was signed before is good until it ends; may be repeated
    #[arg(long = "deny-profile", value_name = "PROFILE", value_parser = profiles())]
    denied_profiles: Vec<String>,
    /// Have it signed again; may be repeated
    #[arg(long = "allow-profile", value_name = "PROFILE", value_parser = profiles())]
    allowed_profiles: Vec<String>,
}

/// A list once some of it is taken back and something is added; none when nothing is said of it.
///
/// # Errors
/// When something is to be taken back that is not there.
fn edited(
    what: &str,
    held: Vec<String>,
    added: Vec<String>,
    removed: &[String],
) -> Result<Option<Vec<String>>, Failure> {
    if added.is_empty() && removed.is_empty() {
        return Ok(None);
    }
    if let Some(unknown) = removed.iter().find(|item| !held.contains(item)) {
        let message = format!("the namespace has no {what} `{unknown}`, nothing was changed");
        return Err(Failure::new(Exit::NotFound, message));
    }
    let kept = held.into_iter().filter(|item| !removed.contains(item));
    Ok(Some(kept.chain(added).collect::<BTreeSet<_>>().into_iter().collect()))
}

impl Changes {
    /// What is sent: nothing but the changes, for others may have to agree to them. `held` is what there is.
    fn request(self, held: Namespace) -> Result<UpdateNamespaceRequest, Failure> {
        let Self { rotation_floor, waiting_period_floor, max_keys, max_entries, .. } = self;
        let dns_suffixes = edited("DNS suffix", held.dns_suffixes, self.dns_suffixes, &self.removed)?;
        let selectors = edited("selector", held.selectors, self.selectors, &self.removed_selectors)?;
        let denied_profiles =
            edited("denied profile", held.denied_profiles, self.denied_profiles, &self.allowed_profiles)?;
        let named = [
            ("rotation_floor", rotation_floor.is_some()),
            ("dns_suffixes", dns_suffixes.is_some()),
            ("waiting_period_floor", waiting_period_floor.is_some()),
            ("max_keys", max_keys.is_some()),
            ("max_entries", max_entries.is_some()),
            ("selectors", selectors.is_some()),
            ("denied_profiles", denied_profiles.is_some()),
        ];
        let paths = named.iter().filter(|(_, changes)| *changes).map(|(path, _)| (*path).to_owned()).collect();
        let namespace = Namespace {
            name: held.name,
            etag: held.etag,
            rotation_floor: rotation_floor.map(to_wire_duration),
            dns_suffixes: dns_suffixes.unwrap_or_default(),
            selectors: selectors.unwrap_or_default(),
            denied_profiles: denied_profiles.unwrap_or_default(),
            waiting_period_floor: waiting_period_floor.map(to_wire_duration),
            max_keys: max_keys.and_then(|Most(most)| most),
            max_entries: max_entries.and_then(|Most(most)| most),
            ..Namespace::default()
        };
        let update_mask = Some(Failure::unless_changed(paths, "namespace update")?);
        Ok(UpdateNamespaceRequest { namespace: Some(namespace), update_mask, ..UpdateNamespaceRequest::default() })
    }
}

/// Runs a verb.
pub(crate) async fn run(command: NamespaceCommand, context: &Context) -> Result<(), Failure> {
    let done = match command {
        NamespaceCommand::Create(args) => create(args, context).await,
        NamespaceCommand::List(args) => list(args, context).await,
        NamespaceCommand::Describe { name } => describe(&name, context).await,
        NamespaceCommand::Update(args) => update(args, context).await,
        NamespaceCommand::Release { name } => release(&name, context).await,
        NamespaceCommand::Destroy(args) => destroy(args, context).await,
        NamespaceCommand::Restore { name } => restore(&name, context).await,
    };
    done.map_err(|failure| failure.hint_for(Reason::NotFound, "chancery namespace list"))
}

async fn create(args: CreateArgs, context: &Context) -> Result<(), Failure> {
    let namespace = Namespace {
        rotation_floor: args.rotation_floor.map(to_wire_duration),
        dns_suffixes: args.dns_suffixes,
        waiting_period_floor: args.waiting_period_floor.map(to_wire_duration),
        max_keys: args.max_keys.and_then(|Most(most)| most),
        max_entries: args.max_entries.and_then(|Most(most)| most),
        selectors: args.selectors,
        denied_profiles: args.denied_profiles,
        ..Namespace::default()
    };
    let request = CreateNamespaceRequest {
        namespace_id: args.name.to_string(),
        namespace: Some(namespace),
        validate_only: context.only_checks(),
        ..CreateNamespaceRequest::default()
    };
    let made = context.client().await?.namespaces().create(request).await?;
    say(context, "created", made)
}

async fn list(args: Filtered, context: &Context) -> Result<(), Failure> {
    let namespaces = context.client().await?.namespaces();
    let fetch = async |page_token| {
        let request = ListNamespacesRequest { page_size: PAGE_SIZE, page_token, filter: args.filter.clone() };
        namespaces.list(request).await.map(|page| (page.namespaces, page.next_page_token))
    };
    context.print(&List(all(fetch).await?.into_iter().map(NamespaceView::from).collect()))
}

async fn describe(name: &NamespaceName, context: &Context) -> Result<(), Failure> {
    let request = GetNamespaceRequest { name: format!("namespaces/{name}") };
    context.print(&NamespaceView::from(context.client().await?.namespaces().get(request).await?))
}

async fn update(args: UpdateArgs, context: &Context) -> Result<(), Failure> {
    let namespaces = context.client().await?.namespaces();
    // What is changed is what was seen: another change in between is refused, not overwritten.
    let seen = namespaces.get(GetNamespaceRequest { name: format!("namespaces/{}", args.name) }).await?;
    let request = args.changes.request(seen)?;
    let request = UpdateNamespaceRequest { validate_only: context.only_checks(), ..request };
    let changed = namespaces.update(request).await?;
    say(context, "updated", changed)
}

async fn release(name: &NamespaceName, context: &Context) -> Result<(), Failure> {
    let request = ReleaseNamespaceRequest {
        name: format!("namespaces/{name}"),
        validate_only: context.only_checks(),
        ..ReleaseNamespaceRequest::default()
    };
    let released = context.client().await?.namespaces().release(request).await?;
    say(context, "released", released)
}

async fn destroy(args: DestroyArgs, context: &Context) -> Result<(), Failure> {
    let DestroyArgs { name, waiting_period, now, force } = args;
    let request = DestroyNamespaceRequest {
        name: format!("namespaces/{name}"),
        waiting_period: waiting_period.map(to_wire_duration),
        erase_now: now,
        force,
        validate_only: context.only_checks(),
        ..DestroyNamespaceRequest::default()
    };
    let answer = context.client().await?.namespaces().destroy(request).await.map_err(|error| {
        let unprotect = format!("chancery key update NAME --deletion-protection off --namespace {name}");
        Failure::from(error)
            .hint_about(Reason::PreconditionFailed, "protected from deletion", unprotect)
            .hint_for(Reason::VersionInUse, format!("chancery key list --namespace {name}"))
    })?;
    let view = NamespaceView::from(answer);
    let words = match &view.scheduled_destroy_time {
        Some(_) => format!(
            "namespaces/{name} with its {} keys is {}; until then `chancery namespace restore {name}` takes that back",
            view.keys,
            view.end()
        ),
        None => {
            let receipt = view.receipt.as_ref().map(|receipt| format!("\n{}", receipt.text())).unwrap_or_default();
            format!("namespaces/{name} {}{receipt}", view.end())
        }
    };
    match context.format() {
        Format::Table => line(&words),
        _ => context.print(&view),
    }
}

async fn restore(name: &NamespaceName, context: &Context) -> Result<(), Failure> {
    let request = RestoreNamespaceRequest {
        name: format!("namespaces/{name}"),
        validate_only: context.only_checks(),
        ..RestoreNamespaceRequest::default()
    };
    let restored = context.client().await?.namespaces().restore(request).await?;
    say(context, "restored", restored)
}

fn say(context: &Context, did: &str, namespace: Namespace) -> Result<(), Failure> {
    match context.format() {
        Format::Table => line(&format!("{did} {}", namespace.name)),
        _ => context.print(&NamespaceView::from(namespace)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn held() -> Namespace {
        let of = |names: [&str; 2]| names.map(str::to_owned).to_vec();
        Namespace {
            name: "namespaces/pay".into(),
            etag: "r7".into(),
            dns_suffixes: of(["a.example", "b.example"]),
            selectors: of(["unix:gid:7", "unix:uid:7"]),
            denied_profiles: of(["client", "jwt-svid"]),
            max_keys: Some(3),
            ..Namespace::default()
        }
    }

    fn sent(changes: Changes) -> (Vec<String>, Namespace) {
        let request = changes.request(held()).expect("can be asked for");
        (request.update_mask.expect("a mask").paths, request.namespace.expect("a namespace"))
    }

    #[test]
    fn an_update_says_what_changes_and_nothing_else() {
        let expected = Namespace { name: "namespaces/pay".into(), etag: "r7".into(), ..Namespace::default() };
        let (paths, namespace) = sent(Changes { max_keys: Some(Most(Some(9))), ..Changes::default() });
        assert_eq!((paths, namespace), (vec!["max_keys".into()], Namespace { max_keys: Some(9), ..expected.clone() }));
        let (paths, namespace) = sent(Changes { max_entries: Some(Most(None)), ..Changes::default() });
        assert_eq!((paths, namespace), (vec!["max_entries".into()], expected));
    }

    #[test]
    fn dns_suffixes_are_added_and_taken_back_to_the_last() {
        let of = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>();
        let after = |added: &[&str], removed: &[&str]| {
            let (paths, namespace) =
                sent(Changes { dns_suffixes: of(added), removed: of(removed), ..Changes::default() });
            assert_eq!(paths, ["dns_suffixes"]);
            namespace.dns_suffixes
        };
        assert_eq!(after(&["c.example", "a.example"], &[]), ["a.example", "b.example", "c.example"]);
        assert_eq!(after(&[], &["a.example", "b.example"]), [""; 0]);
        let unknown = Changes { removed: of(&["x.example"]), ..Changes::default() };
        assert_eq!(unknown.request(held()).expect_err("it has none").exit(), Exit::NotFound);
        assert_eq!(Changes::default().request(held()).expect_err("says nothing").exit(), Exit::Usage);
    }

    #[test]
    fn selectors_are_added_and_taken_back_and_suffixes_stay() {
        let of = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>();
        let (selectors, removed_selectors) = (of(&["unix:uid:8"]), of(&["unix:uid:7"]));
        let (paths, namespace) = sent(Changes { selectors, removed_selectors, ..Changes::default() });
        assert_eq!((paths, namespace.dns_suffixes), (of(&["selectors"]), Vec::new()));
        assert_eq!(namespace.selectors, ["unix:gid:7", "unix:uid:8"]);
    }

    #[test]
    fn profiles_are_denied_and_allowed_beside_those_that_were() {
        let of = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>();
        let (denied_profiles, allowed_profiles) = (of(&["server"]), of(&["jwt-svid"]));
        let (paths, namespace) = sent(Changes { denied_profiles, allowed_profiles, ..Changes::default() });
        assert_eq!((paths, namespace.denied_profiles), (of(&["denied_profiles"]), of(&["client", "server"])));
        let allowed = Changes { allowed_profiles: of(&["server"]), ..Changes::default() };
        assert_eq!(allowed.request(held()).expect_err("was not denied").exit(), Exit::NotFound);
    }
}
