//! Reads the workspace's files for the checks, and parses the Rust ones.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use proc_macro2::{TokenStream, TokenTree};

/// Location of generated code. It is exempt from style checks, but counts when looking for unused dependencies.
const GENERATED_DIR: &str = "proto/src/gen/";

/// A text file in the workspace.
#[derive(Debug)]
pub struct TextFile {
    /// Path relative to the root, with `/` separators.
    pub path: String,
    /// The file's content.
    pub text: String,
}

/// A Rust file, split into tokens.
pub struct RustFile {
    /// Path relative to the root, with `/` separators.
    pub path: String,
    /// The file's content.
    pub text: String,
    /// The token stream, without comments.
    pub tokens: TokenStream,
    /// The tokens of the file and of each group in it. Iterating over a stream copies it, so this is done only once.
    token_lists: Vec<Vec<TokenTree>>,
}

impl RustFile {
    /// Splits `text`, the content of the file at `path`, into tokens.
    ///
    /// # Errors
    /// Fails with the path and line if the text has an invalid token or unbalanced delimiters.
    pub fn parse(path: &str, text: &str) -> Result<Self, String> {
        let tokens = text.parse::<TokenStream>().map_err(|error| describe_error(path, &error.into()))?;
        let mut token_lists = Vec::new();
        let mut streams = vec![tokens.clone()];
        while let Some(stream) = streams.pop() {
            let list: Vec<TokenTree> = stream.into_iter().collect();
            for token in list.iter().rev() {
                if let TokenTree::Group(group) = token {
                    streams.push(group.stream());
                }
            }
            token_lists.push(list);
        }
        Ok(Self { path: path.to_owned(), text: text.to_owned(), tokens, token_lists })
    }

    /// Builds the syntax tree. That is too slow to do for every file, so prefer the tokens.
    ///
    /// # Errors
    /// Fails with the path and line if the file is not valid Rust.
    pub fn syntax_tree(&self) -> Result<syn::File, String> {
        syn::parse2(self.tokens.clone()).map_err(|error| describe_error(&self.path, &error))
    }

    /// Calls `visit` for every token at every nesting depth, with the tokens from there to the end of its group.
    pub fn for_each_token_suffix(&self, mut visit: impl FnMut(&[TokenTree])) {
        for list in &self.token_lists {
            let mut suffix = list.as_slice();
            while let [_, rest @ ..] = suffix {
                visit(suffix);
                suffix = rest;
            }
        }
    }
}

/// Returns every file under `root` that has one of `extensions`, sorted by path.
///
/// # Errors
/// Fails if a directory or file cannot be read.
pub fn text_files(root: &Path, extensions: &[&str]) -> io::Result<Vec<TextFile>> {
    let mut files = Vec::new();
    let mut dirs = vec![root.to_path_buf()];
    while let Some(dir) = dirs.pop() {
        for entry in std::fs::read_dir(&dir)? {
            let path = entry?.path();
            let name = relative(root, &path);
            if path.is_dir() {
                if !is_skipped(&name) {
                    dirs.push(path);
                }
            } else if extensions.iter().any(|e| path.extension().is_some_and(|x| x == *e)) {
                let text = String::from_utf8_lossy(&std::fs::read(&path)?).into_owned();
                files.push(TextFile { path: name, text });
            }
        }
    }
    files.sort_by(|a, b| a.path.cmp(&b.path));
    Ok(files)
}

/// Returns every handwritten Rust file under `root`.
///
/// # Errors
/// Fails if a directory or file cannot be read.
pub fn rust_files(root: &Path) -> io::Result<Vec<TextFile>> {
    let mut files = text_files(root, &["rs"])?;
    files.retain(|file| !is_generated(file));
    Ok(files)
}

/// Returns the names of the directories in `dir`, without hidden ones and build output.
///
/// # Errors
/// Fails if the directory cannot be read.
pub fn subdirectories(dir: &Path) -> io::Result<BTreeSet<String>> {
    let mut names = BTreeSet::new();
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        let name = relative(dir, &path);
        if path.is_dir() && !is_skipped(&name) {
            names.insert(name);
        }
    }
    Ok(names)
}

/// Returns whether the file is generated code.
pub fn is_generated(file: &TextFile) -> bool {
    file.path.starts_with(GENERATED_DIR) || file.path.ends_with("/generated.rs")
}

/// Returns whether the directory holds build output, hidden files or third-party packages.
fn is_skipped(dir: &str) -> bool {
    let last = dir.rsplit('/').next().unwrap_or(dir);
    last == "target" || last.starts_with('.') || last.starts_with("__")
}

fn describe_error(path: &str, error: &syn::Error) -> String {
    format!("{path}:{}: does not parse: {error}", error.span().start().line)
}

fn relative(root: &Path, path: &Path) -> String {
    path.strip_prefix(root)
        .unwrap_or(path)
        .components()
        .map(|c| c.as_os_str().to_string_lossy())
        .collect::<Vec<_>>()
        .join("/")
}

/// Reads the file at `path`, relative to `root`.
pub fn read(root: &Path, path: &str) -> Result<String, String> {
    let full_path: PathBuf = root.join(path);
    std::fs::read_to_string(&full_path).map_err(|e| format!("{path}: {e}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn skips_build_output_and_generated_code() {
        let dir = tempfile::tempdir().unwrap();
        for path in
            ["a/src/lib.rs", "target/x.rs", "proto/src/gen/p.rs", "proto/src/lib.rs", "fuzz/target/y.rs", ".git/z.rs"]
        {
            let full_path = dir.path().join(path);
            std::fs::create_dir_all(full_path.parent().unwrap()).unwrap();
            std::fs::write(full_path, "//! x").unwrap();
        }
        let files: Vec<_> = rust_files(dir.path()).unwrap().into_iter().map(|s| s.path).collect();
        assert_eq!(files, ["a/src/lib.rs", "proto/src/lib.rs"]);
    }

    #[test]
    fn parse_error_includes_line_number() {
        let Err(error) = RustFile::parse("a.rs", "fn a() {}\nfn b( {}\n") else { panic!("expected a parse error") };
        assert!(error.starts_with("a.rs:2: does not parse"), "{error}");
    }
}
