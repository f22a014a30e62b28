//! The compliance frameworks, whose data files in `security/compliance/frameworks/` map their controls to checks.

use std::sync::LazyLock;

use serde::Deserialize;

const FILES: [&str; 4] = [
    include_str!("../frameworks/pci-dss.toml"),
    include_str!("../frameworks/hipaa.toml"),
    include_str!("../frameworks/gdpr.toml"),
    include_str!("../frameworks/nist-800-53.toml"),
];

/// A standard or regulation, limited to the controls for which a check provides evidence.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Framework {
    /// `pci-dss`, `hipaa`, `gdpr` or `nist-800-53`.
    pub id: String,
    /// The name and edition, such as `PCI DSS 4.0`.
    pub title: String,
    /// The URL at which the text is published.
    pub url: String,
    /// The controls, in the order of the text.
    pub controls: Vec<Control>,
}

/// One clause of a framework. OSCAL calls it a control; the API and the documentation call it a clause.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Control {
    /// The clause as it is cited: `3.7.4`, `164.312(b)`, `Art. 32(1)(a)` or `AU-9(2)`. This is not an OSCAL token.
    pub id: String,
    /// What the clause requires, in our own words.
    pub title: String,
    /// The IDs of the checks that provide evidence for the clause.
    pub checks: Vec<String>,
}

impl Framework {
    /// Returns all frameworks.
    #[must_use]
    pub fn all() -> &'static [Self] {
        // The files are compiled in, and a test checks that each one parses.
        static ALL: LazyLock<Vec<Framework>> =
            LazyLock::new(|| FILES.iter().filter_map(|file| toml::from_str(file).ok()).collect());
        &ALL
    }

    /// Returns the framework with this ID.
    #[must_use]
    pub fn find(id: &str) -> Option<&'static Self> {
        Self::all().iter().find(|framework| framework.id == id)
    }

    /// Returns the controls to which the check with this ID is mapped.
    pub fn controls_for<'a>(&'a self, check: &'a str) -> impl Iterator<Item = &'a Control> {
        self.controls.iter().filter(move |control| control.checks.iter().any(|id| id == check))
    }

    /// Returns true if the check with this ID is mapped to any control.
    #[must_use]
    pub fn covers(&self, check: &str) -> bool {
        self.controls_for(check).next().is_some()
    }
}
