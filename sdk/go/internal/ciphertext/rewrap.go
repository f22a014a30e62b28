// Moves a ciphertext to another key version.

package ciphertext

import "slices"

// Rewrap returns a rewrapped copy of data. Of an envelope file, it needs and changes only the header.
func Rewrap(data []byte, reEncrypt func(unary []byte) ([]byte, error)) ([]byte, error) {
	switch {
	case IsVault(data):
		return nil, ErrVault
	case isLegacy(data):
		return nil, ErrLegacy
	case !isHeader(data):
		return nil, ErrInvalid
	case data[flagsOffset] == kindStream:
		return nil, ErrServerStream
	case data[flagsOffset] == kindUnary:
		return reEncrypt(data)
	}
	header := slices.Clone(data[:min(len(data), envelopeHeaderSize)])
	wrapped, err := wrappedKey(header)
	if err != nil {
		return nil, err
	}
	wrapped, err = reEncrypt(wrapped)
	if err != nil {
		return nil, err
	}
	if !isWrappedKey(wrapped) {
		return nil, ErrInvalid
	}
	copy(header[keyIDOffset:saltOffset], wrapped[keyIDOffset:])
	return slices.Concat(header[:headerSize+4], wrapped, data[envelopeHeaderSize:]), nil
}
