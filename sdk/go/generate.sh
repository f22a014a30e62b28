#!/bin/sh
# Regenerates kmsv1 from the .proto files. Needs only Go. Set OUTPUT to write to another directory, and set BUF
# to an installed buf to avoid building it.
set -eu
cd "$(dirname "$0")"

module=$(go list -m)
package="$module/kmsv1;kmsv1"
options="module=$module/kmsv1,Mchancery/kms/v1/crypto.proto=$package,Mchancery/kms/v1/kms.proto=$package"
output=${OUTPUT:-kmsv1}

# generate PLUGIN FILE
generate() {
  plugin="{\"local\": [\"go\", \"run\", \"$1\"], \"out\": \"$output\", \"opt\": \"$options\"}"
  ${BUF:-go run github.com/bufbuild/buf/cmd/buf@v1.66.0} generate ../../proto \
    --path "../../proto/chancery/kms/v1/$2" --template "{\"version\": \"v2\", \"plugins\": [$plugin]}"
}

generate google.golang.org/protobuf/cmd/protoc-gen-go@v1.36.11 kms.proto
generate google.golang.org/protobuf/cmd/protoc-gen-go@v1.36.11 crypto.proto
generate google.golang.org/grpc/cmd/protoc-gen-go-grpc@v1.5.1 crypto.proto
