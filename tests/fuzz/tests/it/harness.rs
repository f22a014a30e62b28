//! Tests the code that runs a fuzz target.

use std::panic::catch_unwind;

use fuzz::Target;

#[test]
fn excessive_memory_use_fails() {
    fn greedy(input: &[u8]) {
        std::hint::black_box(vec![1_u8; usize::from(input.len() > 3) << 22]);
    }
    let target = Target::new("greedy", greedy, Vec::new);
    target.run(b"abc");
    assert!(catch_unwind(|| target.run(b"abcd")).is_err());
}

#[test]
fn writes_seeds_and_dictionary() {
    let dir = tempfile::tempdir().expect("temp dir");
    let target = Target::new("example", |_| {}, || vec![b"seed".to_vec()]).tokens(&[b"a\"\n"]);
    target.write_inputs(dir.path()).expect("writes");
    let read = |name: &str| std::fs::read_to_string(dir.path().join(name)).expect("reads");
    assert_eq!(read("seeds/0"), "seed");
    assert_eq!(read("dictionary"), "# example\n\"\\x61\\x22\\x0a\"\n");
}
