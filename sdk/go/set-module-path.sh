#!/bin/sh
# Changes the module path in go.mod, and in every import, example and page of this repository that repeats it.
set -eu
new=${1:?usage: set-module-path.sh PATH, such as github.com/OWNER/chancery/sdk/go}
cd "$(dirname "$0")"

old=$(go list -m)
# This also rejects an invalid path.
go mod edit -module "$new"
cd ../..
export old new
git grep -lzF "$old" -- ':!sdk/go/go.mod' | xargs -0 perl -pi -e 's/(?<![\w.])\Q$ENV{old}\E(?![\w-])/$ENV{new}/g'
# Sorts the imports again.
git grep -lzF "$new" -- '*.go' | xargs -0 gofmt -w
