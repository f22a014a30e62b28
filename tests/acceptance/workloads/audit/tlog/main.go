// Verifies Chancery's checkpoints, proofs and tiles with Go's sumdb packages. Prints the verified tree size.
//
// Usage:
//
//	tlog inclusion KEY < output of `audit prove LOG/INDEX -o json`
//	tlog consistency KEY < output of `audit prove --checkpoint FILE -o json`
//	tlog tiles KEY EXPORT/LOG
package main

import (
	"encoding/binary"
	"encoding/json"
	"fmt"
	"log"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"golang.org/x/mod/sumdb/note"
	"golang.org/x/mod/sumdb/tlog"
)

type proof struct {
	Leaf          string
	Index         int64
	Hashes        []tlog.Hash
	Checkpoint    string
	OldCheckpoint string `json:"old_checkpoint"`
}

func main() {
	verifier := must(note.NewVerifier(os.Args[2]))
	if os.Args[1] == "tiles" {
		fmt.Println(verifyTiles(verifier, tiles(os.Args[3])))
		return
	}
	var p proof
	check(json.NewDecoder(os.Stdin).Decode(&p))
	tree := openCheckpoint(verifier, []byte(p.Checkpoint))
	if os.Args[1] == "inclusion" {
		check(tlog.CheckRecord(p.Hashes, tree.N, tree.Hash, p.Index, tlog.RecordHash([]byte(p.Leaf))))
	} else {
		old := openCheckpoint(verifier, []byte(p.OldCheckpoint))
		check(tlog.CheckTree(p.Hashes, tree.N, tree.Hash, old.N, old.Hash))
	}
	fmt.Println(tree.N)
}

// Verifies a signed checkpoint. tlog.ParseTree accepts only the origin of Go's own log.
func openCheckpoint(verifier note.Verifier, signed []byte) tlog.Tree {
	lines := strings.Split(must(note.Open(signed, note.VerifierList(verifier))).Text, "\n")
	return tlog.Tree{N: must(strconv.ParseInt(lines[1], 10, 64)), Hash: must(tlog.ParseHash(lines[2]))}
}

// Verifies the hash tiles against the checkpoint, and every entry against the hash tiles.
func verifyTiles(verifier note.Verifier, directory tiles) int64 {
	tree := openCheckpoint(verifier, must(os.ReadFile(filepath.Join(string(directory), "checkpoint"))))
	reader := tlog.TileHashReader(tree, directory)
	for first := int64(0); first < tree.N; first += 256 {
		width := min(256, tree.N-first)
		bundle := must(directory.read(tlog.Tile{H: 8, L: -1, N: first / 256, W: int(width)}))
		var indexes []int64
		for index := first; index < first+width; index++ {
			indexes = append(indexes, tlog.StoredHashIndex(0, index))
		}
		for offset, hash := range must(reader.ReadHashes(indexes)) {
			end := 2 + int(binary.BigEndian.Uint16(bundle))
			if tlog.RecordHash(bundle[2:end]) != hash {
				log.Fatalf("entry %d does not match its tile", first+int64(offset))
			}
			bundle = bundle[end:]
		}
	}
	return tree.N
}

// A directory in the C2SP tlog-tiles layout.
type tiles string

func (tiles) Height() int { return 8 }

func (tiles) SaveTiles([]tlog.Tile, [][]byte) {}

func (directory tiles) ReadTiles(wanted []tlog.Tile) (data [][]byte, _ error) {
	for _, tile := range wanted {
		data = append(data, must(directory.read(tile)))
	}
	return data, nil
}

// C2SP paths omit the height, and have `entries` where Go's have `data`.
func (directory tiles) read(tile tlog.Tile) ([]byte, error) {
	path := strings.NewReplacer("tile/8/data/", "tile/entries/", "tile/8/", "tile/").Replace(tile.Path())
	return os.ReadFile(filepath.Join(string(directory), path))
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
