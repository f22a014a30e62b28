//! Writes a cluster's configuration as files.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::json;
use types::NamespaceName;

use crate::codec::{self, Fields};
use crate::documents::{File, SCOPE};
use crate::error::{Error, escape};
use crate::kind::{Id, Kind, Naming, Status};
use crate::kinds;
use crate::live::{self, Cluster, Listing, Resource};
use crate::yaml;

/// The configuration of a cluster or a namespace.
#[derive(Debug)]
pub struct Export {
    /// The files, ordered by their relative paths.
    pub files: Vec<File>,
    /// Sentences about what the files leave out, or need in another cluster.
    pub notes: Vec<String>,
}

/// Exports one namespace, or for `None` the whole cluster. The same configuration always gives the same files.
///
/// # Errors
/// Fails if a read fails. The export of one namespace instead leaves out the kinds that the caller may not read.
pub async fn export(cluster: &dyn Cluster, namespace: Option<&NamespaceName>) -> Result<Export, Error> {
    let mut writer = Writer { files: BTreeMap::new(), notes: BTreeSet::new() };
    let mut pending = vec![namespace.map(ToString::to_string)];
    while let Some(scope) = pending.pop() {
        let mut listings = Vec::new();
        let mut hidden = None;
        for kind in kinds::all_in(scope.as_deref()) {
            match live::list(cluster, kind, scope.as_deref()).await {
                Err(refusal) if namespace.is_some() && live::is_hidden(&refusal) => {
                    writer.notes.insert(format!("the kind {} is left out, because you may not read it", kind.name));
                    hidden = Some(refusal);
                }
                result => listings.push((kind, result?)),
            }
        }
        let is_partial = hidden.is_some();
        if let Some(refusal) = hidden.filter(|_| listings.is_empty()) {
            return Err(refusal.into());
        }
        let namespaces = resources(&listings, "Namespace").filter(|(_, found)| found.status != Status::Destroyed);
        pending.extend(namespaces.map(|(id, _)| Some(id.name.clone())));
        writer.add_scope(scope.as_deref(), &listings, is_partial)?;
    }
    let files = writer.files.into_iter().map(|(path, text)| File { path, text }).collect();
    Ok(Export { files, notes: writer.notes.iter().map(|note| escape(note)).collect() })
}

struct Writer {
    files: BTreeMap<String, String>,
    notes: BTreeSet<String>,
}

impl Writer {
    fn add_scope(&mut self, scope: Option<&str>, listings: &[(&Kind, Listing)], is_partial: bool) -> Result<(), Error> {
        let (directory, mut document) = match scope {
            Some(name) => (format!("namespaces/{}", path_segment(name)?), json!({"kind": SCOPE, "namespace": name})),
            None => ("cluster".to_owned(), json!({"kind": SCOPE, "cluster": true})),
        };
        if let Some(fields) = document.as_object_mut().filter(|_| is_partial) {
            fields.insert("kinds".into(), listings.iter().map(|(kind, _)| kind.name).collect());
        }
        self.add_document(format!("{directory}/scope.yaml"), &codec::object(document));
        // An entry can only be created once its agent may serve the namespace.
        let parents = resources(listings, "Entry").map(|(_, entry)| codec::text(&entry.fields, "parent_agent"));
        let parents: BTreeSet<&str> = parents.collect();
        for (kind, listing) in listings {
            for (id, Resource { fields, status, message }) in &listing.resources {
                match status {
                    Status::Runtime if message.contains_key("kmip") => {
                        self.notes.insert("KMIP objects are left out, because only backups can hold them".to_owned());
                    }
                    Status::Runtime if fields.contains_key("expire_time") => {}
                    Status::Runtime if !parents.contains(codec::text(fields, "principal")) => {}
                    Status::Destroyed => {
                        let name = kind.describe(id);
                        self.notes.insert(format!("{name} is left out, because it is or will be destroyed"));
                    }
                    _ => self.add_resource(&directory, kind, id, fields)?,
                }
            }
        }
        Ok(())
    }

    fn add_resource(&mut self, directory: &str, kind: &Kind, id: &Id, fields: &Fields) -> Result<(), Error> {
        let stem = match kind.naming {
            Naming::Collection(collection) => kebab_case(collection),
            Naming::Singleton => kebab_case(kind.name),
            Naming::Field(_) | Naming::Binding => kebab_case(kind.name) + "s",
        };
        if let Some(suffix) = kind.suffix {
            let path = format!("{directory}/{stem}/{}{suffix}", path_segment(&id.name)?);
            self.files.insert(path, codec::text(fields, "text").to_owned());
            return Ok(());
        }
        for operator in fields.values().flat_map(codec::texts).filter(|text| text.starts_with("operators/")) {
            self.notes.insert(format!("the files refer to `{operator}`, which another cluster must enroll first"));
        }
        let mut document = codec::object(json!({"kind": kind.name, "name": id.name, "namespace": id.namespace}));
        document.retain(|name, _| name == "kind" || kind.id_fields().contains(&name.as_str()));
        document.extend(fields.clone());
        self.add_document(format!("{directory}/{stem}.yaml"), &document);
        Ok(())
    }

    fn add_document(&mut self, path: String, document: &Fields) {
        let text = self.files.entry(path).or_default();
        if !text.is_empty() {
            text.push_str("---\n");
        }
        text.extend(document.iter().flat_map(|(name, value)| yaml::lines(name, value, false)).map(|line| line + "\n"));
    }
}

fn resources<'a>(listings: &'a [(&Kind, Listing)], name: &str) -> impl Iterator<Item = (&'a Id, &'a Resource)> {
    let found = listings.iter().find(|(kind, _)| kind.name == name);
    found.map(|(_, listing)| &listing.resources).into_iter().flatten()
}

/// Checks that a name from the cluster cannot lead out of its directory.
fn path_segment(name: &str) -> Result<&str, Error> {
    let is_safe = !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '-' || c == '_');
    is_safe.then_some(name).ok_or_else(|| Error::invalid([format!("`{name}` cannot be the name of a file")]))
}

fn kebab_case(name: &str) -> String {
    let letter = |c: char| if c.is_ascii_uppercase() { format!("-{}", c.to_ascii_lowercase()) } else { c.to_string() };
    name.chars().map(letter).collect::<String>().trim_start_matches('-').to_owned()
}
