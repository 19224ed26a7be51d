# recover.sh STEP: does what an operator would do after a power cut in this step of record.sh, and checks the data.
# For speed, it runs on the host, in namespaces whose end also ends the members.
. "$ROOT/common.sh"

# An interrupted command is repeated. It may refuse because its work was complete, so only the start decides.
case $1 in
restore) urdutl snapshot restore backup.db $(identity 1) || true ;;
revert) urdutl revert --data-dir m1 || true ;;
esac > "$SCRATCH/urdutl.log" 2>&1

case $1 in
restore-from) start urd 1 --restore-from backup.db ;;
revert | reverted) start etcd 1 ;;
*) start urd 1 ;;
esac

case $1 in
join)
    # A first start fails unless another member responds.
    until wget -qO /dev/null -Y off "$(peer 1)/version" 2> /dev/null; do sleep 0.1; done
    members=m1=$(peer 1),m2=$(peer 2) start urd 2 --initial-cluster-state existing
    healthy 2
    verify 2
    ;;
upgrade-*)
    healthy 1
    log_in
    set -- $(sed -n 's/^HashKV at \(.*\):/\1/p' "$ROOT/releases/${1#upgrade-}/killed.txt")
    [ "$(hash_of 1 "$1")" = "$2" ] || fail "the hash at revision $1 differs from that of the earlier release"
    ;;
esac

healthy 1
verify 1
write 1 1
