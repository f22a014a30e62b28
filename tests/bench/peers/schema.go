// Converts between JSON and Chancery's protobuf messages, using their descriptors instead of generated code.

package main

import (
	"encoding/json"
	"fmt"
	"os"
	"strings"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protodesc"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/descriptorpb"
	"google.golang.org/protobuf/types/dynamicpb"
)

// object is a JSON object.
type object = map[string]any

// schema describes the API. Its methods panic on a method or field that does not exist, which is a bug in this program.
type schema struct{ files *protoregistry.Files }

func loadSchema(path string) (schema, error) {
	encoded, err := os.ReadFile(path)
	if err != nil {
		return schema{}, err
	}
	var set descriptorpb.FileDescriptorSet
	if err := proto.Unmarshal(encoded, &set); err != nil {
		return schema{}, fmt.Errorf("%s: %w", path, err)
	}
	files, err := protodesc.NewFiles(&set)
	return schema{files}, err
}

// request encodes a call to the method at the gRPC path.
func (s schema) request(path string, fields object) request {
	message := dynamicpb.NewMessage(s.method(path).Input())
	if err := protojson.Unmarshal(toJSON(fields), message); err != nil {
		panic(err)
	}
	return request{path, must(proto.Marshal(message))}
}

// stringField returns a function that copies an encoded request and adds the named field.
func (s schema) stringField(path, name string) func(body []byte, value string) []byte {
	number := s.method(path).Input().Fields().ByName(protoreflect.Name(name)).Number()
	return func(body []byte, value string) []byte {
		tagged := protowire.AppendTag(body[:len(body):len(body)], number, protowire.BytesType)
		return protowire.AppendString(tagged, value)
	}
}

// decode fills target from a response, as json.Unmarshal would from the response's JSON form.
func (s schema) decode(path string, response []byte, target any) error {
	message := dynamicpb.NewMessage(s.method(path).Output())
	if err := proto.Unmarshal(response, message); err != nil {
		return err
	}
	return json.Unmarshal(must(protojson.Marshal(message)), target)
}

func (s schema) method(path string) protoreflect.MethodDescriptor {
	name := protoreflect.FullName(strings.ReplaceAll(path[1:], "/", "."))
	return must(s.files.FindDescriptorByName(name)).(protoreflect.MethodDescriptor)
}

func toJSON(fields object) []byte {
	return must(json.Marshal(fields))
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}
