# The steps during which the power is cut. recover.sh has what must work after each.
. "$ROOT/common.sh"

# note SLOT TEXT: tells the recorder, in order with the disk's other requests. It takes writes beyond the file system's 2 GiB as notes.
# The gaps between the slots keep the kernel from merging two notes into one request.
note() { echo "$2" | dd of=/dev/vda bs=4096 seek=$((524288 + 2 * $1)) conv=sync,notrunc oflag=direct status=none; }
acknowledge() { echo "$2" > "$SCRATCH/count$1" && note "$1" "$2"; }
step() { note 0 "$1" && echo "recording $1"; }
# Makes the preparations durable.
begin() { sync && step "$1"; }
# Forces a last flush, so that a cut can follow all that the step has acknowledged. There are no cuts until the next step.
end() { echo >> flush && sync && note 0 ''; }
wipe() {
    rm -rf m1 m2
    for writer in $WRITERS; do acknowledge $writer 0; done
}
serve() {
    start urd 1 "$@"
    healthy 1
    write 1 2
}
back_up_and_lose() { ctl 1 snapshot save backup.db > /dev/null 2>&1 && stop KILL 1 && rm -r m1; }

begin first-start
serve
step load
write 1 20
ctl 1 compact 50 > /dev/null
ctl 1 defrag > /dev/null
write 1 20
end

back_up_and_lose
begin restore
urdutl snapshot restore backup.db $(identity 1) > "$SCRATCH/urdutl.log" 2>&1
step restored
serve
end

back_up_and_lose
begin restore-from
serve --restore-from backup.db
end

ctl 1 member add m2 --peer-urls "$(peer 2)" > /dev/null
begin join
members=m1=$(peer 1),m2=$(peer 2) start urd 2 --initial-cluster-state existing
healthy 2
write 2 2
end
stop KILL 1
stop KILL 2

for release in $(ls "$ROOT/releases"); do
    wipe
    cp -a "$ROOT/releases/$release/killed" m1
    begin "upgrade-$release"
    start urd 1
    healthy 1
    log_in
    write 1 2
    end
    stop KILL 1
    token=
done

wipe
start etcd 1
healthy 1
write 1 5
stop TERM 1
begin switch
serve
stop TERM 1
step revert
urdutl revert --data-dir m1 > "$SCRATCH/urdutl.log" 2>&1
step reverted
end
