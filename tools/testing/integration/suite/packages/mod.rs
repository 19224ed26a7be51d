//! The Debian packages are installed, upgraded and removed on a machine with dpkg and systemd
//! ([`machine`]).
//!
//! The shell cases `release.sh` and `helm-chart.sh` test the rest of `packaging`. The second one
//! uses `pod.py` of this folder.

mod machine;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use machine::Machine;

use crate::harness::{Program, directory_on_disk, only_urd};

fn repository() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..")
}

/// The folder with the programs that were built with this test.
fn programs() -> PathBuf {
    Program::Subject.path().parent().expect("a program is in a folder").to_owned()
}

/// Runs a command, which must succeed.
fn run(command: &mut Command) {
    let output = command.output().unwrap_or_else(|error| panic!("run {command:?}: {error}"));
    let text = [output.stdout, output.stderr].concat();
    let text = String::from_utf8_lossy(&text);
    assert!(output.status.success(), "{command:?}: {}\n{text}", output.status);
}

/// Makes a package of the server with the next version.
const NEXT_VERSION: &str = "\
dpkg-deb --raw-extract urd_1.0_*.deb next
sed -i 's/^Version: .*/Version: 1.1/' next/DEBIAN/control
dpkg-deb --root-owner-group -Znone --build next next.deb";

fn build_packages(directory: &Path) {
    let mut build = Command::new(repository().join("packaging/debian/build"));
    build.arg("--programs").arg(programs());
    build.arg("--output").arg(directory).args(["--version", "1.0"]);
    run(&mut build);
    run(Command::new("sh").args(["-ec", NEXT_VERSION]).current_dir(directory));
}

/// Quicker than usual: without flushes, and without an update of the index of manual pages.
const DPKG: &str = "dpkg --force-unsafe-io --no-triggers";

/// Completes `urdctl pu` as bash does.
const COMPLETE: &str = r#"bash -c '
. /usr/share/bash-completion/completions/urdctl
COMP_WORDS=(urdctl pu) COMP_CWORD=1
_urdctl urdctl pu urdctl
echo "${COMPREPLY[@]}"'"#;

#[test]
#[ignore = "needs root, systemd and Debian's etcd"]
fn packages_keep_data_and_service() {
    if only_urd("it has other packages") || !Machine::is_possible() {
        return;
    }
    let directory = directory_on_disk();
    build_packages(directory.path());
    let machine = Machine::boot(directory.path());
    let dpkg = |arguments: &str| machine.run(&format!("cd /files && {DPKG} {arguments}"));
    // On a busy machine the installation does not wait until the member serves.
    let install_next = || dpkg("--install next.deb && systemctl start urd");

    // Debian's etcd has the ports. Both run once Urd has others.
    machine.run("systemctl start etcd");
    let installed = dpkg("--install urd_1.0_*.deb urd-tools_1.0_*.deb");
    assert!(installed.contains("/etc/default/urd"), "{installed}");
    assert!(installed.contains("2379: the address is in use"), "{installed}");
    machine.run(
        "echo ETCD_LISTEN_CLIENT_URLS=http://localhost:2479 >> /etc/default/urd
         echo ETCD_ADVERTISE_CLIENT_URLS=http://localhost:2479 >> /etc/default/urd
         echo ETCD_LISTEN_PEER_URLS=http://localhost:2480 >> /etc/default/urd
         systemctl restart urd && systemctl is-active etcd urd",
    );
    // The second command fails if the exposure is above 2.0 of 10.
    machine
        .run("systemd-analyze verify urd.service && systemd-analyze security --threshold=20 urd");

    let get = "urdctl --endpoints localhost:2479 get --print-value-only key";
    machine.run("urdctl --endpoints localhost:2479 put key value");
    assert_eq!(machine.run(COMPLETE), "put\n");
    let process = "systemctl show --property MainPID urd";
    let before = machine.run(process);
    install_next();
    assert_ne!(machine.run(process), before, "the upgrade restarts the member");
    assert_eq!(machine.run(get), "value\n");

    dpkg("--remove urd && ! pidof urd && test -f /etc/default/urd");
    install_next();
    assert_eq!(machine.run(get), "value\n");
    let purged = dpkg("--purge urd && test ! -e /etc/default/urd");
    assert!(purged.contains("rm -r /var/lib/urd"), "it names the data: {purged}");
    machine.run("test -d /var/lib/urd/data/member/wal");
}

/// Makes versions 1 to 3 of a package whose script enables and starts its service as that of
/// Debian's etcd does.
const PROBE: &str = r#"cd /files && mkdir -p probe/DEBIAN probe/lib/systemd/system probe/etc/init.d
printf '[Service]\nExecStart=sleep 1000\n[Install]\nWantedBy=multi-user.target\n' > probe/lib/systemd/system/probe.service
printf '### BEGIN INIT INFO\n# Default-Start: 2\n# Default-Stop: 0\n### END INIT INFO\n' > probe/etc/init.d/probe
sed '2,/^# Automatically added/d; s/etcd/probe/g' /var/lib/dpkg/info/etcd-server.postinst > probe/DEBIAN/postinst
chmod +x probe/DEBIAN/postinst probe/etc/init.d/probe
for version in 1 2 3; do
    printf "Package: probe\nVersion: $version\nArchitecture: all\nMaintainer: a\nDescription: a\n" > probe/DEBIAN/control
    dpkg-deb --build probe $version.deb
done
# Without lists and other packages, apt and dpkg have little to read.
rm -rf /var/lib/apt/lists/* /etc/apt/sources.list* && : > /var/lib/dpkg/status"#;

/// `test.sh` installs packages with services, on machines that may run the same services.
#[test]
#[ignore = "needs root, systemd and Debian's etcd"]
fn the_installation_of_test_packages_touches_no_service() {
    if !Machine::is_possible() {
        return;
    }
    let directory = directory_on_disk();
    let script = repository().join("tools/testing/install-packages.sh");
    fs::copy(script, directory.path().join("install")).expect("copy the script");
    let machine = Machine::boot(directory.path());
    machine.run(PROBE);
    let state = || machine.run("systemctl show --value -p MainPID -p UnitFileState probe");

    machine.run("/files/install /files/1.deb && test -L /etc/rc2.d/K01probe");
    assert_eq!(state(), "0\ndisabled\n");
    machine.run(&format!("{DPKG} --install /files/2.deb"));
    assert_eq!(state(), "0\ndisabled\n", "after an ordinary upgrade");

    // apt may upgrade a package that the missing ones depend on.
    machine.run("systemctl enable --now probe");
    let running = state();
    machine.run("/files/install --upgrade /files/3.deb && dpkg --status probe | grep 'Version: 3'");
    assert_eq!(state(), running);
    machine.run(&format!("{DPKG} --install /files/3.deb"));
    assert_ne!(state(), running, "an ordinary installation restarts the service");
}
