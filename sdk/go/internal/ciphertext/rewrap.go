// Moves a ciphertext to another key version.

package ciphertext

import "slices"

// Rewrapper performs the calls that a rewrap needs.
type Rewrapper struct {
	// ReEncrypt re-encrypts a unary ciphertext.
	ReEncrypt func(ciphertext []byte) ([]byte, error)
	// Unwrap decrypts the data key of a legacy file, and Wrap encrypts its new one.
	Unwrap, Wrap func([]byte) ([]byte, error)
}

// Rewrap returns a rewrapped copy of data. Of an envelope file, it needs and changes only the header.
func Rewrap(data []byte, binding Binding, node Rewrapper) ([]byte, error) {
	switch {
	case IsVault(data):
		return nil, ErrVault
	case !isHeader(data):
		return nil, ErrInvalid
	case data[flagsOffset] == kindStream:
		return nil, ErrServerStream
	case data[flagsOffset] == kindUnary:
		return node.ReEncrypt(data)
	}
	header := slices.Clone(data[:min(len(data), envelopeHeaderSize)])
	wrapped, err := wrappedKey(header)
	if err != nil {
		return nil, err
	}
	if header[flagsOffset] == kindLegacy {
		wrapped, err = convert(header, wrapped, binding, node)
	} else {
		wrapped, err = node.ReEncrypt(wrapped)
	}
	if err != nil {
		return nil, err
	}
	if !isWrappedKey(wrapped) {
		return nil, ErrInvalid
	}
	copy(header[keyIDOffset:saltOffset], wrapped[keyIDOffset:])
	return slices.Concat(header[:headerSize+4], wrapped, data[envelopeHeaderSize:]), nil
}

// convert makes the segment key of a legacy file its data key. It updates header, and returns the new wrapped key.
func convert(header, wrapped []byte, binding Binding, node Rewrapper) ([]byte, error) {
	dataKey, err := node.Unwrap(wrapped)
	if err != nil {
		return nil, err
	}
	defer clear(dataKey)
	key, err := segmentKey(dataKey, header, binding)
	if err != nil {
		return nil, err
	}
	defer clear(key)
	header[flagsOffset] = kindConverted
	copied, commitment, err := derive(key, header, nil)
	clear(copied)
	if err != nil {
		return nil, err
	}
	copy(header[commitmentOffset:], commitment)
	return node.Wrap(key)
}
