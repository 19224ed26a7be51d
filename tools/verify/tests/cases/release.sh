#!/bin/bash
# packaging/release makes files that fit together, and refuses binaries that depend on a distribution.
# A release build takes minutes, so a small program takes the place of all four. It is linked as they are.
. "$(dirname "$0")/preamble.sh"
top=$(readlink -f "$(dirname "$0")/../../../..")
version=$("$URD" --version | sed -n 's/^urd Version: //p')
architecture=$(dpkg --print-architecture)
name=urd-$version-linux-$architecture
cd "$T" || exit 1

cat > program.c <<'C'
#include <netdb.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

int main(int count, char **words) {
    struct addrinfo *found;
    if (count == 3 && !strcmp(words[1], "resolve")) return getaddrinfo(words[2], NULL, NULL, &found) != 0;
    if (count == 3 && !strcmp(words[1], "manual")) return setenv("D", words[2], 1) || system("mkdir -p $D && echo > $D/urd.1");
    return puts("urd Version: " VERSION) < 0;
}
C
# programs DIRECTORY VERSION CC_ARGUMENT...
programs() {
    mkdir "$1" && cc -g -DVERSION="\"$2\"" -o "$1/urd" program.c "${@:3}" 2> cc.log || wrong "$(cat cc.log)"
    for other in urdctl urdutl benchmark; do ln "$1/urd" "$1/$other"; done
}
programs good "$version" -static "$top/packaging/static/names.c"
programs old 0.0.1 -static "$top/packaging/static/names.c"
programs plain "$version" -static
programs dynamic "$version"

release() { "$top/packaging/release" --output out "$@" > release.log 2>&1; }
refused() { ! release "${@:2}" && grep -q "$1" release.log || wrong "${*:2} is not refused with '$1': $(cat release.log)"; }
refused 'needs libc.so.6, with glibc 2' --programs dynamic
refused 'NSS modules' --programs plain
refused 'has the version 0.0.1' --programs old
refused 'without a tag' --programs good --image example.org/urd:1
[ ! -e out ] || wrong 'a refused release leaves files'

# The host's nsswitch.conf names only a module, which a static binary must not load.
mkdir good/etc && echo '192.0.2.1 member' > good/etc/hosts && echo 'hosts: module' > good/etc/nsswitch.conf && cp -r good/etc plain
chroot good /urd resolve member && ! chroot plain /urd resolve member || wrong 'names.c has no effect'

release --programs good --image example.org:5000/team/urd || wrong "$(cat release.log)"
refused 'is not empty' --programs good
cd out || exit 1
sha256sum --check --quiet SHA256SUMS && [ "$(wc -l < SHA256SUMS)" = 5 ] || wrong "wrong checksums of $(ls)"

tar -xf "$name.tar.gz" && "$name/etcd" --version > /dev/null && grep -q 'Lesser General' "$name/licences" || wrong 'the tarball is incomplete'
! readelf --sections "$name"/urd* | grep -q debug_info || wrong 'the binaries are not stripped'
for package in urd urd-tools; do
    fields=$(dpkg-deb --field "${package}_${version}_$architecture.deb") && [[ $fields != *libc6* ]] || wrong "$package has: $fields"
done
tar -xf "urd-$version.tgz" && [ ! -L urd/alerts.yaml ] && grep -qx '  repository: example.org:5000/team/urd' urd/values.yaml ||
    wrong 'the chart is incomplete'

python3 - "$name.oci.tar" "example.org:5000/team/urd:$version" <<'PYTHON' || wrong 'the image is invalid'
import gzip, hashlib, io, json, sys, tarfile

archive = tarfile.open(sys.argv[1])
digest = lambda data: "sha256:" + hashlib.sha256(data).hexdigest()

def blob(descriptor):
    data = archive.extractfile("blobs/" + descriptor["digest"].replace(":", "/")).read()
    assert (digest(data), len(data)) == (descriptor["digest"], descriptor["size"]), descriptor
    return data

manifest = json.loads(blob(json.load(archive.extractfile("index.json"))["manifests"][0]))
config, layer = json.loads(blob(manifest["config"])), gzip.decompress(blob(manifest["layers"][0]))
assert config["rootfs"]["diff_ids"] == [digest(layer)]
assert [config["config"][key] for key in ["User", "WorkingDir", "Cmd"]] == ["0", "/var/lib/etcd", ["/usr/local/bin/etcd"]]
(docker,) = json.load(archive.extractfile("manifest.json"))
assert docker["RepoTags"] == [sys.argv[2]] and {docker["Config"], *docker["Layers"]} <= set(archive.getnames())

files = tarfile.open(fileobj=io.BytesIO(layer))
for name in ["etcd", "etcdctl", "etcdutl"]:
    assert files.extractfile("./usr/local/bin/" + name).read(4) == b"\x7fELF", name
assert {file.name: file.uid for file in files if file.uid} == {"./var/lib/urd": 65532}
PYTHON
