#!/bin/bash
# packaging/release makes files that fit together, and refuses binaries that depend on a distribution.
# A release build takes minutes, so a small program takes the place of all four. It is linked as they are.
. "$(dirname "$0")/preamble.sh"
top=$(readlink -f "$(dirname "$0")/../../../..")
version=$("$URD" --version | sed -n 's/^urd Version: //p')
architecture=$(dpkg --print-architecture)
name=urd-$version-linux-$architecture
cd "$T" || exit 1

# The compiler is asked for partial RELRO only, so the linker's flag must complete it.
headers=$(readelf --wide --program-headers --dynamic "$URD")
[[ $headers = *GNU_RELRO* && $headers = *BIND_NOW* ]] || wrong 'the server lacks full RELRO'

cat > program.c <<'C'
#include <netdb.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

int main(int count, char **words) {
    struct addrinfo *found;
    if (count == 3 && !strcmp(words[1], "resolve")) return getaddrinfo(words[2], NULL, NULL, &found) != 0;
    if (count == 3 && !strcmp(words[1], "manual")) return setenv("D", words[2], 1) || system("mkdir -p $D && echo > $D/urd.1");
    return puts(NAME " Version: " VERSION) < 0;
}
C
# programs DIRECTORY VERSION CC_ARGUMENT...
programs() {
    mkdir "$1" && cc -g -DNAME='"urd"' -DVERSION="\"$2\"" -o "$1/urd" program.c "${@:3}" 2> cc.log || wrong "$(cat cc.log)"
    for other in urdctl urdutl benchmark; do ln "$1/urd" "$1/$other"; done
}
programs good "$version" -static "$top/packaging/static/names.c"
programs old 0.0.1 -static "$top/packaging/static/names.c"
programs plain "$version" -static
programs dynamic "$version"
# The operator's etcd needs a library, and has no etcdutl.
mkdir theirs script && cc -DNAME='"etcd"' -DVERSION='"3.5.21"' -o theirs/etcd program.c && cp theirs/etcd theirs/etcdctl ||
    wrong 'there is no etcd'
printf '#!/bin/sh\necho etcd Version: 3.5.21\n' > script/etcd && chmod +x script/etcd
ln -s urd plain/etcd

release() { "$top/packaging/release" --output out "$@" > release.log 2>&1; }
refused() { ! release "${@:2}" && grep -q "$1" release.log || wrong "${*:2} is not refused with '$1': $(cat release.log)"; }
refused 'needs libc.so.6, with glibc 2' --programs dynamic
refused 'NSS modules' --programs plain
refused 'has the version 0.0.1' --programs old
refused 'without a tag' --programs good --image example.org/urd:1
refused 'not a directory with the binary etcd' --programs good --etcd theirs/etcd
refused 'no shell for a script' --programs good --etcd script
refused 'is Urd' --programs good --etcd plain
[ ! -e out ] || wrong 'a refused release leaves files'

# The training sends no load unless its own servers are ready: another program may have their ports.
mkdir tools && printf '#!/bin/sh\ntouch "%s/loaded"\n' "$T" > tools/benchmark && chmod +x tools/benchmark
printf '#!/bin/sh\necho the port is taken >&2\nexit 1\n' > tools/urd && chmod +x tools/urd
! "$top/packaging/static/train" tools/urd tools > train.log 2>&1 && grep -q 'the port is taken' train.log && [ ! -e loaded ] ||
    wrong "the training goes on without its servers: $(cat train.log)"

# The host's nsswitch.conf names only a module, which a static binary must not load.
mkdir good/etc && echo '192.0.2.1 member' > good/etc/hosts && echo 'hosts: module' > good/etc/nsswitch.conf && cp -r good/etc plain
chroot good /urd resolve member && ! chroot plain /urd resolve member || wrong 'names.c has no effect'

release --programs good && [ "$(ls out | wc -l)" = 6 ] || wrong "without --etcd there are: $(ls out; cat release.log)"
# An operator makes the carrier from the tarball.
tar -xf "out/$name.tar.gz" && rm -r out
release --programs "$name" --image example.org:5000/team/urd --etcd theirs || wrong "$(cat release.log)"
refused 'is not empty' --programs good
cd out || exit 1
sha256sum --check --quiet SHA256SUMS && [ "$(wc -l < SHA256SUMS)" = 7 ] || wrong "wrong checksums of $(ls)"

tar -xf "$name.tar.gz" && "$name/etcd" --version > /dev/null && grep -q 'Lesser General' "$name/licences" || wrong 'the tarball is incomplete'
! readelf --sections "$name"/urd* | grep -q debug_info || wrong 'the binaries are not stripped'
for package in urd urd-tools; do
    fields=$(dpkg-deb --field "${package}_${version}_$architecture.deb") && [[ $fields != *libc6* ]] || wrong "$package has: $fields"
done

# Both packages have the manual, and the files that it links to, except source code.
for package in urd urd-tools; do
    dpkg-deb -x "${package}_${version}_$architecture.deb" "$T/installed" || wrong "$package cannot be unpacked"
    manual=$T/installed/usr/share/doc/$package
    diff -r "$top/docs" "$manual/docs" > "$T/diff.log" || wrong "$package lacks the manual: $(head -n 1 "$T/diff.log")"
    python3 - "$manual" <<'PYTHON' 2> "$T/links.log" || wrong "a link in $package is broken: $(head -n 1 "$T/links.log")"
import pathlib, re, sys

pages = pathlib.Path(sys.argv[1], "docs").rglob("*.md")
links = [page.parent / link for page in pages for link in re.findall(r"\]\(([^)#:\s]+)[)#]", page.read_text())]
sys.exit("\n".join(str(link) for link in links if link.suffix != ".rs" and not link.exists()) or None)
PYTHON
done
# A finding names a file that exists, in a package and in the tarball. No member runs, so there is a finding.
for directory in "$T/installed/usr/bin" "$PWD/$name"; do
    cp --remove-destination "$(dirname "$URD")/urdctl" "$directory"
    runbook=$("$directory/urdctl" doctor 2>&1 | sed -n 's/^ *Runbook: \([^#]*\).*/\1/p' | head -n 1)
    [[ $runbook = /* && -f $runbook ]] || wrong "$directory/urdctl names the runbook '$runbook'"
    rm "$directory/urdctl"
done

tar -xf "urd-$version.tgz" && [ ! -L urd/alerts.yaml ] && grep -qx '  repository: example.org:5000/team/urd' urd/values.yaml ||
    wrong 'the chart is incomplete'

# Checks an archive and its names, and unpacks its layer: image FILE DIRECTORY NAME...
image() {
    python3 - "$@" <<'PYTHON'
import gzip, hashlib, io, json, subprocess, sys, tarfile

archive, directory, names = tarfile.open(sys.argv[1]), sys.argv[2], sys.argv[3:]
digest = lambda data: "sha256:" + hashlib.sha256(data).hexdigest()

def blob(descriptor):
    data = archive.extractfile("blobs/" + descriptor["digest"].replace(":", "/")).read()
    assert (digest(data), len(data)) == (descriptor["digest"], descriptor["size"]), descriptor
    return data

index = json.load(archive.extractfile("index.json"))["manifests"]
assert [entry["annotations"]["io.containerd.image.name"] for entry in index] == names
(manifest,) = map(json.loads, {blob(entry) for entry in index})
config, layer = json.loads(blob(manifest["config"])), gzip.decompress(blob(manifest["layers"][0]))
assert config["rootfs"]["diff_ids"] == [digest(layer)]
assert [config["config"][key] for key in ["User", "WorkingDir", "Cmd"]] == ["0", "/var/lib/etcd", ["/usr/local/bin/etcd"]]
(docker,) = json.load(archive.extractfile("manifest.json"))
assert docker["RepoTags"] == names and {docker["Config"], *docker["Layers"]} <= set(archive.getnames())

assert {file.name: file.uid for file in tarfile.open(fileobj=io.BytesIO(layer)) if file.uid} == {"./var/lib/urd": 65532}
subprocess.run(["tar", "-x", "--one-top-level=" + directory], input=layer, check=True)
PYTHON
}
# Prints for each binary of an unpacked image whether it is etcd's or Urd's: makers DIRECTORY NAME...
makers() { for binary in "${@:2}"; do chroot "$1" "/usr/local/bin/$binary" | cut -d ' ' -f 1; done | xargs; }

team=example.org:5000/team
image "$name.oci.tar" usual "$team/urd:$version" "$team/etcd:3.7.99-urd.$version" || wrong 'the image is invalid'
[ "$(makers usual etcd etcdctl etcdutl)" = 'urd urd urd' ] && [ ! -e usual/usr/local/bin/carried-etcd ] ||
    wrong 'the image has the wrong binaries'
image "$name-carrier.oci.tar" carrier "$team/urd:$version-carrier" "$team/etcd:3.5.98-urd.$version" || wrong 'the carrier is invalid'
[ "$(makers carrier etcd carried-etcd etcdctl etcdutl urdctl)" = 'urd etcd etcd urd urd' ] || wrong 'the carrier has the wrong binaries'

# The package diverts another package's etcd, in a copy of this machine's file system.
cat > diversion <<'SH'
mkdir -p /etcd/DEBIAN /etcd/usr/bin && echo former > /etcd/usr/bin/etcd
printf 'Package: etcd\nVersion: 1\nArchitecture: all\nMaintainer: a\nDescription: a\n' > /etcd/DEBIAN/control
dpkg-deb --build /etcd /etcd.deb
rm -f /usr/bin/etcd /var/lib/dpkg/diversions && : > /var/lib/dpkg/status
dpkg() { command dpkg --force-unsafe-io --force-depends --no-triggers "$@"; }
dpkg --install /etcd.deb
# The second installation is an upgrade. An upgrade of etcd must leave the link alone.
for package in /urd-carrier_*.deb /urd-carrier_*.deb /etcd.deb; do
    dpkg --install "$package"
    [ "$(readlink -f /usr/bin/etcd)" = /usr/lib/urd-carrier/urd ]
done
/usr/lib/urd-carrier/carried-etcd | grep 'etcd Version'
dpkg --remove urd-carrier
grep -x former /usr/bin/etcd
[ -z "$(dpkg-divert --list)" ]
SH
[[ $(dpkg-deb --field urd-carrier_*.deb Depends) = libc6*urd-tools* ]] || wrong 'urd-carrier lacks dependencies'
mkdir upper work copy && cp diversion urd-carrier_*.deb upper
unshare --mount sh -ec 'mount -t overlay -o lowerdir=/,upperdir=upper,workdir=work none copy
    mount --bind /dev copy/dev && chroot copy sh -ex /diversion' > dpkg.log 2>&1 || wrong "urd-carrier: $(tail -n 5 dpkg.log)"
