"""A client and a server with accounts of their own. It must run in new PID, mount and network namespaces."""
import os
import shutil
import subprocess
import time
from pathlib import Path

CLIENT = "10.89.0.9"
SITES = {"one": "10.89.0.1", "two": "10.89.0.2"}
SHELLS = {
    "tcsh": "/bin/tcsh", "fish": "/bin/fish", "zsh": "/bin/zsh", "rbash": "/bin/rbash",
    "nologin": "/usr/sbin/nologin", "git": "/usr/bin/git-shell",
    **dict.fromkeys("user cargo missing pinned denied files forced noisy hanging single".split(), "/bin/bash"),
}
SSHD_CONFIG = f"""
HostKey /run/host_key
PidFile none
StrictModes no
KexAlgorithms +diffie-hellman-group-exchange-sha256
KbdInteractiveAuthentication no
PrintMotd no
PrintLastLog no
MaxStartups 100
PermitUserEnvironment yes
AcceptEnv COLOR
TrustedUserCAKeys /run/authority.pub
Subsystem sftp internal-sftp
Port 22
Port 2200
DenyUsers denied@{SITES["one"]}
Match User files
    ForceCommand internal-sftp
Match User forced
    ForceCommand echo forced
Match User single
    MaxSessions 1
Match User noisy
    Banner /run/banner
"""
SETUP = rf"""
ip link set lo up
ip netns add server
ip link add wire type veth peer name wire netns server
ip address add {CLIENT}/24 dev wire
ip address add fd89::9/64 dev wire nodad
ip link set wire up
for address in {SITES["one"]}/24 {SITES["two"]}/24 'fd89::1/64 nodad'; do ip -n server address add $address dev wire; done
for device in lo wire; do ip -n server link set $device up; done

cd /run
mkdir -p sshd /run/accounts/client/.ssh
for file in passwd shadow hosts nsswitch.conf; do mount --bind $file /etc/$file; done
for key in host_key authority other certified /run/accounts/client/.ssh/id_ed25519; do ssh-keygen -q -t ed25519 -N '' -f $key; done
ssh-keygen -q -s authority -I test -n user certified.pub
echo "one,two,alias,[one]:2200,full.example.test,10.89.*,fd89::1 $(cat host_key.pub)" >/run/accounts/client/.ssh/known_hosts
echo "* $(cat other.pub)" >changed
printf 'A\tbanner.\n' >banner
printf '#!/bin/sh\necho "$1" >>prompts; echo "${{TYPED:-secret}}"\n' >askpass
printf '#!/bin/sh\necho "$SITE" | tee -a /run/commands\n' >bin/site
chmod +x askpass bin/site

cd /run/accounts
for name in {" ".join(SHELLS)}; do
    mkdir -p $name/.ssh
    cat client/.ssh/id_ed25519.pub /run/other.pub >$name/.ssh/authorized_keys
    echo PATH=/run/server:/run/bin:/usr/bin:/bin >$name/.ssh/environment
done
for name in missing cargo tcsh fish zsh; do sed -i s,/run/server:,, $name/.ssh/environment; done
for name in cargo tcsh fish zsh; do mkdir $name/.cargo; ln -s /run/server $name/.cargo/bin; done
sed -i 's/^/from="{CLIENT}" /' pinned/.ssh/authorized_keys
echo 'printf noise; echo more >&2' >noisy/.bashrc
echo '[[ $BASH_EXECUTION_STRING != *--serve* ]] || while sleep 1; do echo || exit; done' >hanging/.bashrc
git init -q --bare git/project
chown -R 5000 {" ".join(SHELLS)}
"""


def sh(script):
    return subprocess.run(["sh", "-ec", script], check=True, stdout=subprocess.PIPE, text=True).stdout


def wait_until(condition, seconds):
    deadline = time.monotonic() + seconds
    while not (result := condition()) and time.monotonic() < deadline:
        time.sleep(0.02)
    return result


def start(client, server):
    """Installs the two commands, and starts an sshd for each site. OpenSSH is the first on the PATH."""
    assert os.getppid() == 1, "the namespaces are not private"
    os.umask(0o022)
    sh("mount -t tmpfs -o mode=755 none /run; mkdir /run/bin /run/client /run/server")
    shutil.copy(client, "/run/client/aqueduct")
    shutil.copy(server, "/run/server/aqueduct")
    sshd, openssh = shutil.which("sshd"), Path(shutil.which("ssh")).parent
    os.environ.clear()
    os.environ.update(HOME="/run/accounts/client", SHELL="/bin/bash", TERM="dumb",
                      PATH=f"/run/client:{openssh}:/usr/bin:/usr/sbin:/bin:/sbin")
    # Upstream's sshd needs /var/empty.
    sh("for it in /etc/ssh /var; do mount -t tmpfs -o mode=755 none $it; done; mkdir /var/empty /var/log")
    accounts = [("client", 0, "/bin/bash"), ("sshd", 99, "/bin/false"), *((it, 5000, SHELLS[it]) for it in SHELLS)]
    password = sh("openssl passwd -6 secret").strip()
    for name, lines in {
        "passwd": [f"{name}:x:{uid}:{uid}::/run/accounts/{name}:{shell}" for name, uid, shell in accounts],
        "shadow": [f"{name}:{password}:20000::::::" for name, *_ in accounts],
        "hosts": ["127.0.0.1 localhost", f"{SITES['two']} full.example.test full.example.test.",
                  *(f"{address} {name}" for name, address in SITES.items())],
        "nsswitch.conf": [f"{it}: files" for it in ("passwd", "shadow", "group", "hosts")],
        "sshd_config": [SSHD_CONFIG],
    }.items():
        Path("/run", name).write_text("\n".join(lines) + "\n")
    sh(SETUP)
    common = [sshd, "-f", "/run/sshd_config"]
    # The rows that fail to log in would get the client blocked.
    if "persourcepenalties" in sh(" ".join(common) + " -T").lower():
        common.append("-oPerSourcePenalties=no")
    remote = ["ip", "netns", "exec", "server"]
    for site, prefix, addresses in [("one", remote, [SITES["one"], "fd89::1"]), ("two", remote, [SITES["two"]]),
                                    ("local", [], ["127.0.0.1"])]:
        log = Path(f"/run/{site}.log")
        log.touch()
        listen = [f"-oListenAddress={it}" for it in addresses]
        subprocess.Popen([*prefix, *common, "-D", "-E", log, f"-oSetEnv=SITE={site}", *listen])
        assert wait_until(lambda: "listening" in log.read_text(), 20), log.read_text()


def take_logins():
    """Returns the site and the source address of each login since the last call."""
    logins = []
    for log in Path("/run").glob("*.log"):
        logins += [(log.stem, it.split()[5]) for it in log.read_text().splitlines() if it.startswith("Accepted ")]
        log.write_text("")
    return logins


def processes():
    """Returns the command lines on both hosts, by process ID."""
    found = {}
    for path in Path("/proc").glob("[0-9]*"):
        try:
            # An empty command line does not mean a zombie, because it is also empty during an exec.
            if "State:\tZ" not in (path / "status").read_text():
                found[int(path.name)] = (path / "cmdline").read_text().replace("\0", " ")
        except OSError:
            pass  # It has just ended.
    return found
