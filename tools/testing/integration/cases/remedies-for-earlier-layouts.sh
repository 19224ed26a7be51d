#!/usr/bin/env bash
# The files of releases 0.1.0 and 0.2.0 cannot move to their new places.
[ -n "$HAS_OWN_MOUNTS" ] || HAS_OWN_MOUNTS=1 exec unshare --mount bash "$0"
. "$(dirname "$0")/remedies.bash"
trap 'umount -ql "$T/disk" "$MEMBER/urd/wal"; cleanup' EXIT
unpack() { mkdir -p "$T/data" && must tar -C "$T/data" --strip-components 1 -xf "$(dirname "$0")/../suite/data/$1.tar.zst" stopped; }
# The member must have the hash that release $1 has reported for its last revision.
serves_data_of() {
    local revision hash
    read -r _ _ revision hash < <(grep ^HashKV "$(dirname "$0")/../suite/data/$1/stopped.txt")
    serve && must urdctl --user root:secret endpoint hashkv --rev "${revision%:}" && stop
    grep -qw "$hash" "$T/out" || wrong "it has other data: $(last_words "$T/out")"
}

serve "${FIRST[@]}" && put value && stop
unpack 09a1923
refused 'has the data of two members.*Move away either these three or the data in'
move_away "$T"/data/{identity.json,tree,wal}
serves value
unpack 09a1923
refused 'has the data of two members'
move_away "$MEMBER"/*
serves_data_of 09a1923

# A server was killed after it had moved the checkpoint, but not yet the log.
rm -r "$T/data" && unpack 09a1923
mkdir "$T/data/member.moving" && must mv "$T"/data/{identity.json,tree} "$T/data/member.moving"
echo '{"format":4,"moved_to":"member/urd"}' >"$T/data/identity.json"
run urdutl defrag --data-dir "$T/data"
exits_with 'a server was interrupted while it moved the files.*start it again'
serves_data_of 09a1923
must urdutl defrag --data-dir "$T/data"

rm -r "$T/data" && unpack a52e3c81
mv "$MEMBER/urd/wal" "$T/volume" && mkdir "$MEMBER/urd/wal" "$T/disk" && must mount --bind "$T/volume" "$MEMBER/urd/wal"
refused 'urd/wal is a mount point.*Mount that disk outside of `member`, and put a symbolic link to it in this place'
must umount "$MEMBER/urd/wal" && must mount --bind "$T/volume" "$T/disk"
rmdir "$MEMBER/urd/wal" && ln -s "$T/disk" "$MEMBER/urd/wal"
serves_data_of a52e3c81
right
