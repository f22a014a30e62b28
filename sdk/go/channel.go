// Lets the generated CryptoService client call a cluster, with failover and CRC32C checksums.

package chancery

import (
	"context"
	"hash/crc32"
	"io"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

const reasonChecksumMismatch Reason = "CHECKSUM_MISMATCH"

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// Invoke implements [grpc.ClientConnInterface].
func (c *cluster) Invoke(ctx context.Context, method string, request, response any, options ...grpc.CallOption) error {
	request, err := withChecksums(request)
	if err != nil {
		return err
	}
	if ctx, err = c.credential.addHeaders(ctx); err != nil {
		return err
	}
	return c.call(ctx, func(ctx context.Context, connection *connection) error {
		if err := connection.Invoke(ctx, method, request, response, options...); err != nil {
			return err
		}
		return verifyChecksums(response)
	})
}

// NewStream implements [grpc.ClientConnInterface]. Failover and the timeout apply only until a node is connected.
func (c *cluster) NewStream(
	ctx context.Context, description *grpc.StreamDesc, method string, options ...grpc.CallOption,
) (grpc.ClientStream, error) {
	ctx, err := c.credential.addHeaders(ctx)
	if err != nil {
		return nil, err
	}
	var stream grpc.ClientStream
	err = c.call(ctx, func(opening context.Context, connection *connection) error {
		streaming, cancel := context.WithCancel(ctx)
		keepOpen := context.AfterFunc(opening, cancel)
		opened, err := connection.NewStream(streaming, description, method, options...)
		if !keepOpen() {
			err = opening.Err()
		}
		if err != nil {
			cancel()
			return err
		}
		connection.calls.Add(1)
		context.AfterFunc(opened.Context(), func() {
			cancel()
			connection.calls.Done()
		})
		stream = checkedStream{opened}
		return nil
	})
	return stream, err
}

type checkedStream struct{ grpc.ClientStream }

func (s checkedStream) SendMsg(request any) error {
	request, err := withChecksums(request)
	if err != nil {
		return err
	}
	return streamError(s.ClientStream.SendMsg(request))
}

func (s checkedStream) RecvMsg(response any) error {
	if err := s.ClientStream.RecvMsg(response); err != nil {
		return streamError(err)
	}
	return verifyChecksums(response)
}

func streamError(err error) error {
	if err == nil || err == io.EOF {
		return err
	}
	return toError(err)
}

// withChecksums returns a copy of the request in which every data field has a checksum. It keeps those that the caller
// set. Copying through the encoding also finds invalid strings, which gRPC would report like a broken connection.
func withChecksums(request any) (any, error) {
	original := request.(proto.Message)
	message := original.ProtoReflect().New()
	encoded, err := proto.Marshal(original)
	if err == nil {
		err = proto.Unmarshal(encoded, message.Interface())
	}
	if err != nil {
		return nil, invalidArgument("cannot encode the request: %v", err)
	}
	forEachChecksum(message, func(message protoreflect.Message, field protoreflect.FieldDescriptor, actual uint32) {
		if !message.Has(field) {
			message.Set(field, protoreflect.ValueOfUint32(actual))
		}
	})
	return message.Interface(), nil
}

func verifyChecksums(response any) (err error) {
	message := response.(proto.Message).ProtoReflect()
	forEachChecksum(message, func(message protoreflect.Message, field protoreflect.FieldDescriptor, actual uint32) {
		if message.Has(field) && message.Get(field).Uint() != uint64(actual) {
			text := "the response does not match its " + string(field.Name())
			err = &Error{Reason: reasonChecksumMismatch, Code: codes.Aborted, Message: text}
		}
	})
	return err
}

// forEachChecksum visits each field NAME_crc32c, also in nested messages, with the checksum of the field NAME.
func forEachChecksum(
	message protoreflect.Message, visit func(protoreflect.Message, protoreflect.FieldDescriptor, uint32),
) {
	fields := message.Descriptor().Fields()
	for i := range fields.Len() {
		field := fields.Get(i)
		name, isChecksum := strings.CutSuffix(string(field.Name()), "_crc32c")
		switch {
		case isChecksum:
			if data := fields.ByName(protoreflect.Name(name)); !data.HasPresence() || message.Has(data) {
				visit(message, field, crc32.Checksum(message.Get(data).Bytes(), castagnoli))
			}
		case field.Message() == nil || field.IsMap() || !message.Has(field):
		case field.IsList():
			items := message.Get(field).List()
			for j := range items.Len() {
				forEachChecksum(items.Get(j).Message(), visit)
			}
		default:
			forEachChecksum(message.Get(field).Message(), visit)
		}
	}
}
