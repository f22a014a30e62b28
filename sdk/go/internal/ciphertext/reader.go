// Decrypts an envelope file or a unary ciphertext.

package ciphertext

import (
	"bytes"
	"crypto/cipher"
	"io"
	"math"
)

// Node performs the decryptions that need the key version's material.
type Node struct {
	// Decrypt decrypts a unary ciphertext.
	Decrypt func(ciphertext []byte) ([]byte, error)
	// Unwrap decrypts a wrapped data key. Its result is not modified, so it may come from a cache.
	Unwrap func(wrapped []byte) ([]byte, error)
}

// NewReader reads the header from src, calls the node once, and returns a reader of the plaintext. That reader returns
// only verified segments, and io.EOF only after the last one.
func (c Codec) NewReader(src io.Reader, node Node) (io.Reader, error) {
	var start bytes.Buffer
	if err := fill(&start, src, envelopeHeaderSize); err != nil {
		return nil, err
	}
	if IsVault(start.Bytes()) {
		return nil, ErrVault
	}
	if isLegacy(start.Bytes()) {
		return nil, ErrLegacy
	}
	if !isHeader(start.Bytes()) {
		return nil, ErrInvalid
	}
	switch start.Bytes()[flagsOffset] {
	case kindUnary:
		return readUnary(&start, src, node)
	case kindEnvelope, kindConverted:
		return c.readEnvelope(start.Bytes(), src, node)
	default:
		return nil, ErrServerStream
	}
}

func readUnary(start *bytes.Buffer, src io.Reader, node Node) (io.Reader, error) {
	const maxSize = headerSize + MaxUnaryPlaintext + tagSize
	if err := fill(start, src, maxSize+1); err != nil {
		return nil, err
	}
	if start.Len() < headerSize+tagSize || start.Len() > maxSize {
		return nil, ErrInvalid
	}
	plaintext, err := node.Decrypt(start.Bytes())
	if err != nil {
		return nil, err
	}
	return bytes.NewReader(plaintext), nil
}

func (c Codec) readEnvelope(header []byte, src io.Reader, node Node) (io.Reader, error) {
	wrapped, err := wrappedKey(header)
	if err != nil {
		return nil, err
	}
	dataKey, err := node.Unwrap(wrapped)
	if err != nil {
		return nil, err
	}
	key, err := segmentKey(dataKey, header)
	if err != nil {
		return nil, err
	}
	aead, err := c.newCipher(header, key)
	if err != nil {
		return nil, err
	}
	return &reader{src: src, aead: aead}, nil
}

type reader struct {
	src   io.Reader
	aead  cipher.AEAD
	index uint32
	// Ciphertext that has been read but not decrypted.
	input bytes.Buffer
	// Verified plaintext that has not been returned. It is decrypted in place, so it is valid until input is refilled.
	output []byte
	err    error
}

func (r *reader) Read(to []byte) (int, error) {
	if len(r.output) == 0 && r.err == nil {
		r.output, r.err = r.nextSegment()
	}
	if len(r.output) == 0 {
		return 0, r.err
	}
	count := copy(to, r.output)
	r.output = r.output[count:]
	return count, nil
}

// nextSegment returns the plaintext of one segment, with io.EOF if it is the last.
func (r *reader) nextSegment() ([]byte, error) {
	// One byte beyond a full segment shows that it is not the last.
	if err := fill(&r.input, r.src, segmentSize+tagSize+1); err != nil {
		return nil, err
	}
	segment := r.input.Next(segmentSize + tagSize)
	last := r.input.Len() == 0
	if r.index == math.MaxUint32 || (r.index > 0 && len(segment) == tagSize) {
		return nil, ErrInvalid
	}
	plaintext, err := r.aead.Open(segment[:0], segmentNonce(r.index, last), segment, nil)
	if err != nil {
		return nil, ErrInvalid
	}
	r.index++
	if last {
		return plaintext, io.EOF
	}
	return plaintext, nil
}

// fill reads until buffer has size bytes or src ends.
func fill(buffer *bytes.Buffer, src io.Reader, size int) error {
	_, err := buffer.ReadFrom(io.LimitReader(src, int64(size-buffer.Len())))
	return err
}
