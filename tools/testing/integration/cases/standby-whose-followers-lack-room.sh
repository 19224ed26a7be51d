#!/bin/bash
# A standby keeps its data until a majority has room for a new copy, even if its leader has.
[ -n "${HAS_OWN_MOUNTS:-}" ] || HAS_OWN_MOUNTS=1 exec unshare --mount bash "$0"
. "$(dirname "$0")/preamble.sh"
start_standby() { start_members 012 --migrate-from="http://127.0.0.1:$((C + 40))"; }
leave_too_little() { mount -o "remount,size=$(($(du -sm "$1" | cut -f 1) + 140))M" "$1"; }
prints() { grep -q -- "$1" <(at "${@:2}" 2>&1); }
trap 'umount --lazy "$T/m1" "$T/m2"; cleanup' EXIT
for disk in "$T/m1" "$T/m2"; do
    mkdir "$disk" && mount -t tmpfs -o size=1G,mode=700 none "$disk" || untried "it needs to mount a file system"
done
URD=etcd start_members 3 --initial-cluster="m3=http://127.0.0.1:$((P + 30))"
eventually at 3 put key old 2>/dev/null || wrong "etcd does not start"
# This proxy holds back the download, which follows the saving of the former copy.
run python3 -c '
import asyncio, glob, os, sys
_, root, port, target = sys.argv
async def copy(reader, writer):
    while data := await reader.read(1 << 20):
        while glob.glob(f"{root}/m0/member/snap/urd/former-*") and not os.path.exists(f"{root}/go"):
            await asyncio.sleep(0.05)
        writer.write(data)
        await writer.drain()
    writer.close()
async def forward(reader, writer):
    far_reader, far_writer = await asyncio.open_connection("127.0.0.1", target)
    await asyncio.gather(copy(reader, far_writer), copy(far_reader, writer))
async def main():
    await (await asyncio.start_server(forward, "127.0.0.1", port)).serve_forever()
asyncio.run(main())' "$T" $((C + 40)) $((C + 30))
start_standby
for n in 0 1 2; do eventually prints old "$n" get key || wrong "no copy at member $n"; done
end_members TERM 0 1 2

for n in {1..60}; do head -c 750000 /dev/urandom | base64 | at 3 put "large$n"; done
at 3 put key new && at 3 compaction 50 || wrong "no compaction"
for disk in "$T/m1" "$T/m2"; do leave_too_little "$disk"; done
start_standby
eventually elect 0 || wrong "member 0 does not lead"
waits_for_room() {
    eventually prints 'free that much, starting with m1, m2' 0 migrate status || wrong "$1: $(at 0 migrate status)"
    prints old 0 get key --consistency=s || wrong "$1: the copy is gone"
}
waits_for_room "before the download"
mount -o remount,size=1G "$T/m1"
eventually logs 0 'again from the start' || wrong "no download: $(at 0 migrate status)"
leave_too_little "$T/m1"
# A follower measures its disk ten times per second.
sleep 1 && touch "$T/go"
waits_for_room "after the download"
mount -o remount,size=1G "$T/m1"
eventually prints new 0 get key || wrong "no new copy: $(at 0 migrate status)"
right
