// Encrypts an envelope file.

package ciphertext

import (
	"crypto/cipher"
	"crypto/rand"
	"errors"
	"io"
	"math"
	"slices"
)

var (
	errClosed  = errors.New("the encrypted stream is already closed")
	errTooLong = errors.New("the stream exceeds 256 TiB: split it")
)

// NewWriter writes the header of an envelope file to dst, and returns a writer for its plaintext. The file is complete
// only after Close, which does not close dst.
func (c Codec) NewWriter(dst io.Writer, key DataKey) (io.WriteCloser, error) {
	salt := make([]byte, commitmentOffset-saltOffset)
	rand.Read(salt) // Never fails.
	return c.newWriter(dst, key, salt)
}

type writer struct {
	dst   io.Writer
	aead  cipher.AEAD
	index uint32
	// The plaintext of the next segment. A full one waits for more input, which shows that it is not the last.
	pending []byte
	err     error
}

func (c Codec) newWriter(dst io.Writer, key DataKey, salt []byte) (io.WriteCloser, error) {
	if len(key.Plaintext) != DataKeySize || !isWrappedKey(key.Wrapped) {
		return nil, errors.New("the node returned a malformed data key")
	}
	header := slices.Concat(key.Wrapped[:saltOffset], salt)
	header[flagsOffset] = kindEnvelope
	derived, commitment, err := derive(key.Plaintext, header, nil)
	if err != nil {
		return nil, err
	}
	aead, err := c.newCipher(header, derived)
	if err != nil {
		return nil, err
	}
	if _, err := dst.Write(appendPrefixed(append(header, commitment...), key.Wrapped)); err != nil {
		return nil, err
	}
	return &writer{dst: dst, aead: aead}, nil
}

func (w *writer) Write(data []byte) (int, error) {
	written := 0
	for w.err == nil && written < len(data) {
		if len(w.pending) == segmentSize {
			w.err = w.flush(false)
			continue
		}
		count := min(segmentSize-len(w.pending), len(data)-written)
		w.pending = append(slices.Grow(w.pending, count+tagSize), data[written:written+count]...)
		written += count
	}
	return written, w.err
}

func (w *writer) Close() error {
	if w.err == errClosed {
		return nil
	}
	if w.err == nil {
		w.err = w.flush(true)
	}
	if w.err != nil {
		return w.err
	}
	w.err = errClosed
	return nil
}

func (w *writer) flush(last bool) error {
	if w.index == math.MaxUint32 {
		return errTooLong
	}
	segment := w.aead.Seal(w.pending[:0], segmentNonce(w.index, last), w.pending, nil)
	w.index++
	w.pending = segment[:0]
	_, err := w.dst.Write(segment)
	return err
}
