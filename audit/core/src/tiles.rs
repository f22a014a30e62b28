//! The files of an exported log: hash tiles and entry bundles (c2sp.org/tlog-tiles), and the starting point of a pruned
//! log (docs/spec/audit.md §6).

use crate::{Frontier, Hash, leaf_hash};

/// Number of hashes in a full tile, and of leaves in a full bundle.
pub const WIDTH: u64 = 256;
/// Size of the largest valid bundle, which is also the largest file of an export.
pub const BUNDLE_BYTES_MAX: u64 = WIDTH * (2 + u16::MAX as u64);
/// Name of the file with the signed checkpoint.
pub const CHECKPOINT_NAME: &str = "checkpoint";
/// Name of the file with the frontier at which a pruned log starts.
pub const START_NAME: &str = "start";
/// Name of the bundle with the leaves from the start of a pruned log to the next multiple of 256.
pub const START_ENTRIES_NAME: &str = "start-entries";

/// Number of tree levels that one tile spans.
const HEIGHT: usize = 8;

/// A hash tile.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Tile {
    /// The path below the log's directory, such as `tile/0/x001/234.p/7`.
    pub path: String,
    /// The concatenated hashes.
    pub bytes: Vec<u8>,
}

/// Computes hash tiles from a stream of leaves. It omits tiles that contain a hash from before the stream's start.
#[derive(Debug)]
pub struct TileBuilder {
    frontier: Frontier,
    /// For each level, the hashes computed so far for its last tile.
    levels: [Vec<u8>; 8],
}

impl TileBuilder {
    /// Creates a builder that expects leaf `start.size()` next.
    #[must_use]
    pub fn new(start: Frontier) -> Self {
        Self { frontier: start, levels: Default::default() }
    }

    /// Returns the index of the next leaf.
    #[must_use]
    pub const fn size(&self) -> u64 {
        self.frontier.size()
    }

    /// Adds a leaf and returns the full tiles that it completes.
    pub fn push(&mut self, leaf: &[u8]) -> Vec<Tile> {
        let index = self.frontier.size();
        let hash = leaf_hash(leaf);
        let mut peaks = self.frontier.peaks().iter().rev();
        let mut node = hash;
        let mut tiles = Vec::new();
        for (level, hashes) in self.levels.iter_mut().enumerate() {
            hashes.extend_from_slice(&node.0);
            let position = index >> (HEIGHT * level);
            if position % WIDTH != WIDTH - 1 {
                break;
            }
            tiles.extend(complete_tile(level, position / WIDTH, WIDTH, std::mem::take(hashes)));
            node = peaks.by_ref().take(HEIGHT).fold(node, |right, left| Hash::node(*left, right));
        }
        self.frontier.append(hash);
        tiles
    }

    /// Returns the partial tiles at the right edge of the tree.
    #[must_use]
    pub fn finish(self) -> Vec<Tile> {
        let size = self.frontier.size();
        let partial = |(level, hashes): (usize, Vec<u8>)| {
            let count = size >> (HEIGHT * level);
            complete_tile(level, count / WIDTH, count % WIDTH, hashes)
        };
        self.levels.into_iter().enumerate().filter_map(partial).collect()
    }
}

/// Returns the path of the bundle whose first leaf is `first` in a log of `size` leaves, and the index after its last
/// leaf.
#[must_use]
pub fn bundle_at(first: u64, size: u64) -> (String, u64) {
    let offset = first % WIDTH;
    let end = first.saturating_add(WIDTH - offset).min(size);
    let path = match offset {
        0 => tile_path("entries", first / WIDTH, end.saturating_sub(first)),
        _ => START_ENTRIES_NAME.to_owned(),
    };
    (path, end)
}

/// Encodes a bundle: each leaf after its length as a big-endian u16. Returns `None` if a leaf is too long.
#[must_use]
pub fn encode_bundle(leaves: &[Vec<u8>]) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    for leaf in leaves {
        bytes.extend_from_slice(&u16::try_from(leaf.len()).ok()?.to_be_bytes());
        bytes.extend_from_slice(leaf);
    }
    Some(bytes)
}

/// Decodes a bundle. Returns `None` if it is truncated or has more than 256 leaves.
#[must_use]
pub fn decode_bundle(mut bytes: &[u8]) -> Option<Vec<Vec<u8>>> {
    let mut leaves = Vec::new();
    while !bytes.is_empty() && (leaves.len() as u64) < WIDTH {
        let (length, rest) = bytes.split_first_chunk::<2>()?;
        let (leaf, rest) = rest.split_at_checked(usize::from(u16::from_be_bytes(*length)))?;
        leaves.push(leaf.to_vec());
        bytes = rest;
    }
    bytes.is_empty().then_some(leaves)
}

/// Formats the `start` file: the size in decimal, then each subtree root in base64, one per line.
#[must_use]
pub fn format_start(start: &Frontier) -> String {
    let lines = std::iter::once(start.size().to_string()).chain(start.peaks().iter().map(|peak| peak.to_base64()));
    lines.map(|line| line + "\n").collect()
}

/// Parses the result of [`format_start`]. Returns `None` for any other text.
#[must_use]
pub fn parse_start(text: &str) -> Option<Frontier> {
    let mut lines = text.lines();
    let size: u64 = lines.next()?.parse().ok()?;
    let peaks = lines.map(Hash::from_base64).collect::<Option<Vec<Hash>>>()?;
    Frontier::from_peaks(size, peaks).ok().filter(|start| format_start(start) == text)
}

/// Returns the tile if `bytes` has all of its `width` hashes.
fn complete_tile(level: usize, index: u64, width: u64, bytes: Vec<u8>) -> Option<Tile> {
    let is_complete = width > 0 && bytes.len() as u64 == width * 32;
    is_complete.then(|| Tile { path: tile_path(&level.to_string(), index, width), bytes })
}

fn tile_path(level: &str, index: u64, width: u64) -> String {
    let mut digits = format!("{:03}", index % 1_000);
    let mut rest = index / 1_000;
    while rest > 0 {
        digits = format!("x{:03}/{digits}", rest % 1_000);
        rest /= 1_000;
    }
    if width == WIDTH { format!("tile/{level}/{digits}") } else { format!("tile/{level}/{digits}.p/{width}") }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proof::SubtreeHashes as _;

    /// Returns the tiles of `size` leaves when the first `start` are pruned.
    fn tiles(start: u64, size: u64) -> Vec<Tile> {
        let mut frontier = Frontier::new();
        for index in 0..start {
            frontier.push(&index.to_be_bytes());
        }
        assert_eq!(parse_start(&format_start(&frontier)), Some(frontier.clone()));
        let mut builder = TileBuilder::new(frontier);
        let mut tiles: Vec<Tile> = (start..size).flat_map(|index| builder.push(&index.to_be_bytes())).collect();
        tiles.extend(builder.finish());
        tiles
    }

    /// The example of tlog-tiles: 70,000 leaves have 273 full tiles at level 0, one at level 1, and three partial ones.
    #[test]
    fn tiles_match_c2sp_example() {
        let tiles = tiles(0, 70_000);
        let bytes = |path: &str| tiles.iter().find(|tile| tile.path == path).map(|tile| tile.bytes.clone());
        let leaves: Vec<Hash> = (0..70_000_u64).map(|index| leaf_hash(&index.to_be_bytes())).collect();
        assert_eq!(tiles.len(), 273 + 1 + 3);
        for (path, height, range) in [
            ("tile/0/272", 0, 69_632..69_888_u64),
            ("tile/0/273.p/112", 0, 69_888..70_000),
            ("tile/1/000", 8, 0..256),
            ("tile/1/001.p/17", 8, 256..273),
            ("tile/2/000.p/1", 16, 0..1),
        ] {
            let roots = range.flat_map(|index| leaves.subtree_root(height, index).expect("in range").0);
            assert_eq!(bytes(path), Some(roots.collect::<Vec<u8>>()), "{path}");
        }
        assert_eq!(tile_path("entries", 1_234_067, WIDTH), "tile/entries/x001/x234/067");
    }

    #[test]
    fn pruned_log_has_only_tiles_with_known_hashes() {
        let all = tiles(0, 600);
        for (start, expected) in [
            (10, vec!["tile/0/001", "tile/0/002.p/88", "tile/1/000.p/2"]),
            (300, vec!["tile/0/002.p/88"]),
            (513, vec![]),
        ] {
            let pruned = tiles(start, 600);
            assert_eq!(pruned.iter().map(|tile| tile.path.as_str()).collect::<Vec<_>>(), expected);
            assert!(pruned.iter().all(|tile| all.contains(tile)));
        }
    }

    #[test]
    fn bundles_are_length_prefixed_and_aligned() {
        let leaves = vec![b"ab".to_vec(), Vec::new()];
        assert_eq!(encode_bundle(&leaves), Some(b"\0\x02ab\0\0".to_vec()));
        assert_eq!(decode_bundle(b"\0\x02ab\0\0"), Some(leaves));
        assert_eq!(encode_bundle(&[vec![0; 65_536]]), None);
        assert_eq!(decode_bundle(b"\0\x02a"), None);
        assert_eq!(decode_bundle(&[0; 2 * 257]), None);
        assert_eq!(bundle_at(10, 600), ("start-entries".to_owned(), 256));
        assert_eq!(bundle_at(256, 600), ("tile/entries/001".to_owned(), 512));
        assert_eq!(bundle_at(512, 600), ("tile/entries/002.p/88".to_owned(), 600));
    }
}
