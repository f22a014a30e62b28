//! Fuzz target for the server configuration file, through the public API.

use ::server::config::{Config, Settings};

use super::text;
use crate::Target;

/// A TOML configuration file written by an operator.
pub(super) const CONFIG: Target = Target::new("server-config", config, || {
    let example = include_str!("../../../../deploy/conf/chancery_full.toml");
    let without_comments: String = example
        .lines()
        .filter(|line| !line.starts_with('#') && !line.is_empty())
        .map(|line| format!("{line}\n"))
        .collect();
    vec![without_comments.into_bytes(), b"data_dir = \"/d\"\n[backup]\nkeep = 18446744073709551615\n".to_vec()]
})
.tokens(&[
    b"\"\"\"",
    b"[[",
    b"]]",
    b"= ",
    b"[seal]\n",
    b"[backup]\n",
    b"site = \"",
    b"{ a = ",
    b"1e999",
    b"1979-05-27T07:32:00Z",
    b"\\u0000",
]);

fn config(input: &[u8]) {
    let Some(text) = text(input) else { return };
    if let Ok(settings) = toml::from_str::<Settings>(text) {
        assert_eq!(toml::from_str::<Settings>(text).as_ref(), Ok(&settings));
        // Use a nonexistent data directory, because resolving the configuration inspects an existing one.
        let isolated = Settings { data_dir: Some("/nonexistent/chancery-fuzz".into()), ..settings };
        let _ = Config::resolve(isolated);
    }
}
