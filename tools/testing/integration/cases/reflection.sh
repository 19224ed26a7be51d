#!/bin/bash
# A member and a gRPC proxy describe their services to a guest, under both names of gRPC's reflection.
. "$(dirname "$0")/preamble.sh"
# ask PORT VERSION: one stream with two requests, for the services and for the file that has the message KeyValue.
ask() {
    printf '\0\0\0\0\2\x3a\0\0\0\0\0\x11\x22\x0fmvccpb.KeyValue' |
        curl -fsm 30 --http2-prior-knowledge -H content-type:application/grpc --data-binary @- -o "$T/response" \
            "http://127.0.0.1:$1/grpc.reflection.$2.ServerReflection/ServerReflectionInfo"
}
serve
for command in "user add root:secret" "user grant-role root root" "auth enable"; do
    # shellcheck disable=SC2086
    etcdctl $command >/dev/null || wrong "$command fails"
done
run "$URD" grpc-proxy start --listen-addr 127.0.0.1:23790 --endpoints "127.0.0.1:$C"
for port in $C 23790; do
    for version in v1 v1alpha; do
        eventually ask "$port" $version || wrong "no response to $version at port $port: $(last_words)"
        for name in etcdserverpb.Maintenance v3lockpb.Lock create_revision; do
            grep -qaF $name "$T/response" || wrong "the response to $version at port $port lacks $name"
        done
    done
done
