# Shared by the cases of the archive, after preamble.sh: a small S3 server, and a cluster of one member that archives to it.
# With PLACE=directory the member archives to the server's folder directly.
PATH=$(dirname "$URD"):$PATH
SERVER=$(readlink -f "$(dirname "${BASH_SOURCE[0]}")/s3.py")
cd "$T" && mkdir objects || wrong "no directory"
unset ALL_PROXY all_proxy HTTPS_PROXY https_proxy HTTP_PROXY http_proxy AWS_SESSION_TOKEN AWS_CA_BUNDLE
export AWS_ACCESS_KEY_ID=key AWS_SECRET_ACCESS_KEY=secret
if [ "${PLACE:-}" = directory ]; then
    URL=$T/objects
    ARCHIVE=(--archive-dir "$URL" --archive-interval 100ms)
else
    URL="s3://backups/prod?endpoint=http://127.0.0.1:9000"
    ARCHIVE=(--archive-url "$URL" --archive-interval 100ms)
    run python3 "$SERVER" 9000
    eventually test -e listens || wrong "the S3 server does not start: $(last_words)"
fi

# Starts the member on the directory $1, with more arguments if given. The log has only this start.
start() {
    : >m.log
    run "$URD" --data-dir "$1" "${URLS[@]}" "${@:2}"
    healthy || wrong "no start on $1: $(last_words)"
}
metric() { curl -sm 5 "http://127.0.0.1:$C/metrics" | awk -v name="urd_archive_$1" '$1 == name { print $2 }'; }
put() { urdctl put "$@" >/dev/null || wrong "a put fails"; }
is_archived() { [ "$(metric revision)" = "$(urdctl get x -w json | grep -oP '"revision":\K\d+')" ]; }
archived() { eventually is_archived || wrong "nothing is archived: $(grep archive m.log | tail -n 1)"; }
# Starts a new cluster from the archive, with more arguments if given.
restore() {
    rm -rf restored
    start restored --restore-from "$URL" "$@"
}
has() { [ "$(urdctl get "$1" --print-value-only)" = "$2" ] || wrong "$3: $1 is not $2: $(urdutl archive list "$URL" 2>&1)"; }
# The name of the timeline that the running member has begun.
timeline() { grep -oP 'archived a base.*"timeline":"\K[^"]+' m.log | tail -n 1; }
