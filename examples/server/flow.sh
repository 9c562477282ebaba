#!/bin/sh
# Rebuilds a node with the eleven requests of the NCN lifecycle API, in their order. TOKEN is a bearer token with the scope admin.
#
#   TOKEN=… ./flow.sh http://127.0.0.1:8080 ncn-w001 boot-images IMAGE_ID
set -eu
server=$1 node=$2
image="{\"image\":{\"path\":\"$3\",\"version\":\"$4\"}}"

request() { # method, path, body
  printf '%s %s: ' "$1" "$2"
  printf 'header = "Authorization: Bearer %s"\n' "$TOKEN" |
    curl --config - --fail-with-body --silent --show-error --request "$1" --data "${3-}" "$server$2"
}

request PUT "/etcd/$node/prepare"
request POST "/kubernetes/$node/pre-rebuild"
request POST "/kubernetes/$node/drain"
request POST "/ncn/$node/backup"
request POST "/ncn/$node/wipe"
request PUT "/ncn/$node/boot-parameters" "$image"
request POST "/ncn/$node/reboot"
request POST "/ncn/$node/restore"
request POST "/ncn/$node/post-rebuild"
request POST "/kubernetes/$node/post-rebuild"
request POST "/ncn/$node/validate"
