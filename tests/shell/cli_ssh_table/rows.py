"""The configurations, from ssh(1) and ssh_config(5).

A script runs `$ssh`. The remote command `site` prints the host's name, and counts its runs. There are no
rows for what needs a hardware token, Kerberos, DNSSEC, host-based trust, a tun device or an X server.
"""
from typing import NamedTuple

TUNNEL, SILENT = None, ""
PROXY_LINE = "ProxyCommand aqueduct ssh --stdio -o HostName=%h -p %p %r@%n"
MASTER = "ControlMaster auto\nControlPath /run/row/%C\nControlPersist 60\n"
ASKPASS = "export SSH_ASKPASS=/run/askpass SSH_ASKPASS_REQUIRE=force; "
TERMINAL = "python3 /run/terminal.py"
GREETING = "head -c 7 </dev/tcp/127.0.0.1/7000"
END_FORWARDING = r"kill $(ss -Hltnp 'sport = 7000' | grep -oPm1 'pid=\K\d+')"
DENIED = r".*Permission denied.*\n"
CLOSED = r"(Connection to one closed|client_loop: send disconnect).*\n"
FIREWALL = "ip netns exec server nft"
CUT = FIREWALL + " 'table inet t { chain i { type filter hook input priority 0; iif wire drop; }; chain o { type filter hook output priority 0; oif wire drop; }; }'"
RESTORE = FIREWALL + " flush ruleset"


class Row(NamedTuple):
    name: str
    script: str = "$ssh one site"
    config: str = ""
    # TUNNEL, a part of the reason for plain ssh, or SILENT if there must be none.
    route: str | None = TUNNEL
    code: int = 0
    # A pattern for the errors that may differ.
    ignored: str = ""
    seconds_max: int = 60


def rows(version):
    for group in (settings, destinations, host_keys, logins, sessions, masters, forwardings, accounts, proxy_line, signals,
                  endings, prompts, remedies):
        yield from group()
    if version >= (10, 0):
        yield from recent()


def settings():
    for line in """AddressFamily inet; BatchMode yes; CASignatureAlgorithms ssh-ed25519; CheckHostIP yes
        Ciphers aes128-ctr; Compression yes; ConnectionAttempts 2; ConnectTimeout 5; EnableEscapeCommandline yes
        EscapeChar none; FingerprintHash md5; ForwardX11 yes; GlobalKnownHostsFile /dev/null; HostKeyAlias alias
        HostKeyAlgorithms ssh-ed25519; IdentitiesOnly yes; IdentityAgent none; IPQoS af21; LogLevel ERROR
        KexAlgorithms diffie-hellman-group-exchange-sha256; KbdInteractiveAuthentication no; MACs hmac-sha2-512
        NoHostAuthenticationForLocalhost yes; NumberOfPasswordPrompts 0; PasswordAuthentication no; Port 2200
        PreferredAuthentications publickey; ProxyCommand none; ProxyJump none; PubkeyAcceptedAlgorithms ssh-ed25519
        RequestTTY force; RequestTTY yes; RequiredRSASize 2048; ServerAliveInterval 1; StdinNull yes
        SyslogFacility LOCAL0; TCPKeepAlive no; UpdateHostKeys yes; VisualHostKey yes""".replace("\n", ";").split(";"):
        yield Row(line.strip(), config=line)
    yield Row("IgnoreUnknown", config="IgnoreUnknown Odd\nOdd yes")
    yield Row("unknown setting", config="Odd yes", route=SILENT, code=255)
    yield Row("no connection", "$ssh -V; $ssh -Q mac; $ssh -G one", route=SILENT)
    yield Row("-q", "$ssh -q missing@one site && $ssh -qJ two one site && $ssh -q pinned@one site", route=SILENT)
    yield Row("-v", "[ $($ssh -v one site 2>&1 | grep -c 'Sending command') = $(wc -w <<<$ssh) ]")
    yield Row("-E", "$ssh -v -E log one site; $ssh -E refusal -p 1 one; cat refusal")


def destinations():
    yield Row("HostName", config="Host one\nHostName two")
    yield Row("Include and -F", "echo HostName two >a; echo Include $PWD/a >b; $ssh -F b user@one site")
    yield Row("-F from the input", "echo HostName two | $ssh -F /dev/stdin user@one site", route="only once")
    yield Row("-F from a named pipe", "mkfifo f; echo HostName two >f & timeout 20 $ssh -F f user@one site", route="only once")
    yield Row("-F /dev/null", "$ssh -F /dev/null user@one site </dev/null")
    yield Row("URI", "$ssh ssh://user@one:2200 site")
    yield Row("IPv6", "$ssh -6 fd89::1 site")
    yield Row("Match exec", config='Match exec "[[ %h = one ]]"\nHostName two')
    yield Row("Match final", "$ssh one 'echo $COLOR'", "Match final host one\nSetEnv COLOR=red")
    for value in ("yes", "always"):
        yield Row(f"CanonicalizeHostname {value}", "$ssh full 'site; echo $COLOR'",
                  f"CanonicalizeHostname {value}\nCanonicalDomains example.test\nHost *.test\nSetEnv COLOR=red")
    yield Row("CanonicalizeFallbackLocal", config="CanonicalizeHostname yes\nCanonicalDomains test\nCanonicalizeFallbackLocal no",
              route=SILENT, code=255)
    yield Row("unknown name", "$ssh nowhere site", route=SILENT, code=255)
    yield Row("closed port", "$ssh -p 1 one site", MASTER, SILENT, 255)
    yield Row("ConnectTimeout expires", "$ssh 10.89.0.$((${#ssh} + 50)) site 2>&1 | grep -c 'timed out'", "ConnectTimeout 1", SILENT)
    yield Row("ProxyJump", config="Host one\nProxyJump two", route="jump host")
    yield Row("-J none", "$ssh -J none one site", "Host one\nProxyJump two")
    yield Row("ProxyCommand", config="Host one\nProxyCommand ssh -W two:22 two", route="proxy")
    for line in ("BindAddress 10.89.0.9", "BindInterface wire", "ProxyUseFdpass yes"):
        yield Row(line, config=line, route=line.split()[0])
    yield Row("localhost", "$ssh localhost site", "NoHostAuthenticationForLocalhost yes", "this host")


def host_keys():
    for name, config in [("changed", "UserKnownHostsFile /run/changed"), ("revoked", "RevokedHostKeys /run/host_key.pub"),
                         ("unknown", "HostKeyAlias new\nStrictHostKeyChecking yes")]:
        yield Row(f"{name} host key", config=MASTER + config, route=SILENT, code=255)
    yield Row("new host key", "$ssh one site; wc -l <new", "UserKnownHostsFile new\nStrictHostKeyChecking accept-new\nHashKnownHosts yes")
    yield Row("host key prompt", TERMINAL + r" '$ssh one site\n' '(yes/no' 'yes\n' 'local>'", "UserKnownHostsFile new")
    yield Row("KnownHostsCommand", config="UserKnownHostsFile none\nKnownHostsCommand /bin/cat %d/.ssh/known_hosts")
    # The key is known until the first login, which plain ssh makes as a separate command.
    yield Row("host key fails in the second login",
              "echo 'grep -q Accepted /run/one.log || cat ~/.ssh/known_hosts' >keys; [ \"$ssh\" != ssh ] || ssh one true; $ssh one site",
              "UserKnownHostsFile none\nKnownHostsCommand /bin/sh keys\nStrictHostKeyChecking yes", SILENT, 255)


def logins():
    yield Row("-i", "$ssh -i /run/other one site", "IdentityFile /dev/none")
    yield Row("-i from the input", "$ssh -i /dev/stdin one site </run/other", "BatchMode yes", "only once")
    yield Row("CertificateFile", config="IdentityFile /run/certified\nCertificateFile /run/certified-cert.pub")
    yield Row("ForwardAgent", "eval $(ssh-agent -a $PWD/agent) >/dev/null; $ssh one ssh-add -l; kill $SSH_AGENT_PID",
              "AddKeysToAgent yes\nForwardAgent yes")
    yield Row("refused key", config=MASTER + "IdentityFile /run/authority\nBatchMode yes", route=SILENT, code=255)
    yield Row("password", ASKPASS + "$ssh one site", "PubkeyAuthentication no")
    yield Row("wrong password", ASKPASS + "TYPED=no $ssh one site; echo $?; cat prompts", "PubkeyAuthentication no", SILENT)
    for name, user in [("from=", "pinned"), ("DenyUsers", "denied")]:
        yield Row(name, ASKPASS + f"echo input | $ssh {user}@one 'site; cat' && ! test -e prompts", route="own address", ignored=DENIED)
    yield Row("from= with a master", "$ssh one site && $ssh -O exit one", MASTER + "User pinned", "own address", ignored=DENIED)


def sessions():
    yield Row("streams", "seq 300000 | $ssh one 'cat; echo error >&2; exit 42' | cksum; exit ${PIPESTATUS[1]}", "RekeyLimit 500K", code=42)
    yield Row("exit 255", "$ssh one 'site; echo Permission denied >&2; exit 255'", code=255)
    yield Row("sshd is killed", "$ssh one 'site >/dev/null; kill -9 $PPID'", code=255)
    yield Row("temporary files vanish", "$ssh one 'site; sleep 1; exit 255' | { read; rm -rf tmp/*; }")
    yield Row("no temporary directory", "TMPDIR=/nowhere $ssh one site")
    yield Row("closed output", "$ssh one yes | head -1")
    yield Row("output ends before the input", "mkfifo in; $ssh one 'site; exec >&- 2>&-; read' <in | { cat >&2; echo; } >in; exit $PIPESTATUS")
    yield Row("closed input", "$ssh one site <&-")
    yield Row("inherited end of the input", "mkfifo in; exec 3<>in 4<in; echo text >&3; $ssh one cat <&4 & exec 3>&-; wait $!")
    yield Row("shell", "echo 'echo $SITE' | $ssh one")
    yield Row("words", "$ssh one -n -- echo --help --stdio \"'a  b'\" '' -v")
    yield Row("RemoteCommand", "$ssh one", "RemoteCommand site; echo %r")
    yield Row("subsystem", "$ssh -s one sftp")
    yield Row("SendEnv", "COLOR=red $ssh one 'echo $COLOR'", "SendEnv COLOR")
    yield Row("LocalCommand", config="PermitLocalCommand yes\nLocalCommand echo 'as  %r!' \"$HOME\" %% # done")
    yield Row("LocalCommand forbidden", config="LocalCommand echo wrong")
    yield Row("LocalCommand malformed", "$ssh one 'site; exit 255' 2>/dev/null", "PermitLocalCommand yes\nLocalCommand (", code=255)
    yield Row("rsync", 'rsync -e "$ssh" one:/run/banner copy && cat copy')
    for flag, hours in [("-tt", 24), ("-T", 1)]:
        yield Row(f"outage with {flag}", f"$ssh {flag} one ps -eww -o args >list; [ \"$ssh\" = ssh ] || grep -q '^aqueduct.*outage={hours * 3600}s' list")


def masters():
    yield Row("ControlPersist", "$ssh one site && $ssh two site && $ssh one site && $ssh -O exit one && $ssh -O exit two", MASTER)
    yield Row("master and the caller's lock", "flock lock $ssh one site && flock -n lock echo free; $ssh -O exit one", MASTER)
    yield Row("ControlPersist expires", config="ControlPersist 1\n" + MASTER)
    yield Row("master of plain ssh", "ssh one site && $ssh -oPubkeyAuthentication=no one site && $ssh -O exit one", MASTER, "not a tunnel")
    yield Row("master of plain ssh and --no-fallback",
              'ssh one site; [ "$ssh" = ssh ] || ! $ssh --no-fallback one site 2>why && ssh -O exit one', MASTER, SILENT)
    yield Row("master of plain ssh is stopped", "ssh one site && $ssh -O stop one && $ssh one site && $ssh one site && ssh -O exit one", MASTER)
    yield Row("master of plain ssh appears in the first login",
              r"printf '#!/bin/sh\nssh one true >&2; echo secret' >ask; chmod +x ask; " + ASKPASS +
              "SSH_ASKPASS=./ask $ssh -oControlMaster=no -oPubkeyAuthentication=no one site; ssh -O exit one", MASTER, "not a tunnel")
    yield Row("master of the proxy line", "ssh one site && $ssh one site && ssh -O exit one", MASTER + PROXY_LINE)
    yield Row("master of the proxy line over TCP", "ssh one site && $ssh one site && ssh -O exit one",
              f"{MASTER}{PROXY_LINE}\nUser missing", "not a tunnel")
    yield Row("master at MaxSessions", """$ssh one 'echo; sleep 3' | { read; $ssh one 'echo $SSH_CLIENT' >from; }; ssh -O exit one
              [ "$ssh" = ssh ] || grep -q '^10.89.0.1 ' from""", MASTER + "User single")
    yield Row("racing masters", "seq 8 | xargs -P 8 -I {} $ssh one site && $ssh -O exit one", MASTER, SILENT,
              ignored=r"ControlSocket .* already exists.*\n")
    yield Row("stale master", "python3 -c 'import socket; socket.socket(socket.AF_UNIX).bind(\"m\")'; $ssh -S m one site", "ControlMaster auto")
    yield Row("ControlPath in a missing directory", "$ssh -S missing/m one site", "ControlMaster auto", code=255, ignored=r"(?<=missing/m)\.\w+")
    yield Row("-M and -O", f"$ssh -fNMS m one && $ssh -S m -O forward -L 7000:one:22 one && {GREETING} && $ssh -S m -O exit one")
    yield Row("-S none", "ssh one site && $ssh -S none one site && $ssh -O exit one", MASTER)
    for name, tool, config in [("", "$ssh", ""), (" with the proxy line", "ssh", PROXY_LINE)]:
        for action, keys in [("its window", ""), ("Ctrl-C", r"'\x03' 'local>'")]:
            yield Row(f"master outlives {action}{name}",
                      rf"""{TERMINAL} '{tool} two "echo at\\$SITE; cat"\n' attwo {keys} && sleep 2 && ssh two site && ssh -O exit two""",
                      MASTER + config)


def forwardings():
    strict = "ExitOnForwardFailure yes\n"
    yield Row("LocalForward in the background", f"echo $($ssh -fN one 2>&1); {GREETING} && {END_FORWARDING}", strict + "LocalForward 7000 one:22")
    yield Row("forwarding outlives its window", rf"{TERMINAL} '$ssh one\n' 'local>' && sleep 2 && {GREETING} && {END_FORWARDING}",
              "ForkAfterAuthentication yes\nSessionType none\nGatewayPorts yes\nLocalForward 7000 one:22")
    yield Row("background command", "$ssh -f one 'sleep 1; site'")
    yield Row("RemoteForward", f"$ssh one '{GREETING}'", strict + "RemoteForward 7000 two:22\nPermitRemoteOpen any")
    yield Row("DynamicForward", f"$ssh -fN one && {END_FORWARDING}", strict + "DynamicForward 7000")
    yield Row("Unix socket", "$ssh -L $PWD/s:one:22 one site && stat -c %a s", strict + "StreamLocalBindMask 0117\nStreamLocalBindUnlink yes")
    yield Row("ClearAllForwardings", "$ssh -R 1:one:22 one site", strict + "ClearAllForwardings yes")
    yield Row("remote port refused", "$ssh -N -R 1:one:22 one", strict, code=255)
    yield Row("local port in use", "$ssh -4L 2200:one:22 one site; $ssh -D 127.0.0.1:2200 one site", strict, code=255)
    yield Row("-W", "ssh -o \"ProxyCommand $ssh -W localhost:1 one\" two site", code=255, ignored=r"kex_exchange.*\n")
    yield Row("-W as a proxy", "sleep 3 | $ssh -W two:22 one | head -c 7")
    yield Row("forwarding without a shell", f"$ssh -fNL 7000:one:22 nologin@one && {GREETING} && {END_FORWARDING}", route="not available")


def accounts():
    for user in ("cargo", "tcsh", "fish", "zsh", "rbash", "noisy"):
        yield Row(f"remote account {user}", f"$ssh {user}@one site")
    for user, route, code in [("missing", "install it", 0), ("nologin", "not available", 1), ("forced", "printed: forced", 0),
                              ("hanging", "did not start", 0)]:
        yield Row(f"remote account {user}", f"$ssh {user}@one site", route=route, code=code)
    yield Row("only sftp", "$ssh -s files@one sftp", route="sftp connections only")
    yield Row("only git", "GIT_SSH_COMMAND=$ssh git ls-remote git@one:project", route="cannot start")
    for shell in ("/usr/sbin/nologin", "/bin/false", "/nowhere", "", "/bin/rbash", "/bin/sh", "/bin/tcsh", "/bin/fish", "/bin/zsh"):
        yield Row(f"local shell {shell}", f"SHELL={shell} $ssh one 'site; exit 255'", code=255)
    yield Row("noisy local shell", "echo echo noise >rc; BASH_ENV=rc $ssh one site")
    yield Row("local shell that reads", "echo read >rc; seq 3 | BASH_ENV=rc $ssh one cat")
    yield Row("noisy local .bashrc", "echo echo noise >.bashrc; env -u SHLVL HOME=$PWD $ssh one site")
    yield Row("Match exec without a shell", "SHELL=/bin/false $ssh one site", "Match exec true\nHostName two", "SHELL")


def proxy_line():
    yield Row("proxy line", "scp one:/run/banner a && sftp -q one:/run/banner b && cat a b", PROXY_LINE)
    yield Row("proxy line under the command", config=PROXY_LINE)
    for words in ("two", "-o HostName=two %n", "-p 2200 %n", "-J two %n"):
        yield Row(f"proxy line with {words}", "$ssh one 'site; echo ${SSH_CONNECTION##* }'",
                  f"Host one\nProxyCommand aqueduct ssh --stdio {words}", "would bypass")
    yield Row("proxy line and no server", "$ssh missing@one site", PROXY_LINE, "install it")
    yield Row("proxy line and HostName", "ssh -oHostName=two one site", PROXY_LINE)
    yield Row("proxy line and -i", "scp -i /run/other one:/run/banner a && cat a", PROXY_LINE + "\nIdentityFile /run/authority", "first login")
    yield Row("proxy line and a changed key", "ssh one site", f"{MASTER}{PROXY_LINE}\nUserKnownHostsFile /run/changed", SILENT, 255)


def signals():
    for name in ("TERM", "HUP", "KILL", "USR1"):
        yield Row(f"SIG{name}", f"mkfifo in out; exec 3<>in; $ssh one 'site; cat' <&3 >out & {{ read; kill -{name} $!; cat; wait $!; }} <out 2>&-; echo $?")
    yield Row("nohup", "mkfifo out; nohup $ssh one 'site; sleep 1; site' >out & { read; kill -HUP $!; cat; } <out; wait $!")
    yield Row("Ctrl-C at a prompt", TERMINAL + r" '$ssh one site\n' password: '\x03' 'local>' 'echo code $?\n' 'code 130'",
              "PubkeyAuthentication no", SILENT)
    yield Row("Ctrl-Z", TERMINAL + r""" '$ssh one "echo at\\$SITE; rev"\n' atone '\x1a' Stopped '' 'local>' 'fg\n' rev 'abc\n\x04' cba '' 'local>'""")
    yield Row("escapes", TERMINAL + r""" '$ssh one\n' '$ ' '~\x1a' Stopped '' 'local>' 'fg\n' one 'echo at$SITE\n' atone '~.' 'local>'""")


def endings():
    session = "$ssh one 'site; exec sleep 9' | { read; %s; }; exit $PIPESTATUS"
    yield Row("shutdown", session % f"kill $(ps -o pid= -u user) 2>&-; sleep 1; {CUT}", code=255, ignored=CLOSED)
    yield Row("shutdown is not delayed", session % f"{CUT}; kill $(ps -o pid= -u user) 2>&-; sleep 4; pgrep -u user; kill $(pgrep -s 0 -nx ssh); {RESTORE}",
              code=255, ignored=CLOSED)
    yield Row("only the server is stopped", session % f"kill $(pgrep -u user -x aqueduct || pgrep -u user sshd); sleep 3; {CUT}",
              code=255, ignored=CLOSED)
    for name, tool, config in [("", "$ssh", ""), (" with the proxy line", "ssh", PROXY_LINE)]:
        # `cat` ends only once nothing holds the pipe.
        close = rf"""mkfifo in; exec 3<>in; {tool} -tt -R 7000:one:22 one 'site; cat' <&3 2>&1 |
            {{ read; {CUT}; printf '\r~.' >&3; cat; }}; """
        yield Row(f"closed in an outage{name}", close + f"""sleep 13; {RESTORE}
            timeout 30 sh -c 'while ip netns exec server ss -Hltn | grep -q :7000; do sleep 0.2; done'""", config)
        yield Row(f"SIGTERM ends the wait for a close{name}", close + f"""sleep 2; kill $(pgrep -u 0 -x aqueduct) 2>&-
            sleep 3; pgrep -u 0 -x aqueduct; kill $(ps -o pid= -u user) 2>&-; {RESTORE}""", config)
    # Three sessions get a command in one outage, and only the last stays open. Plain ssh is not
    # compared, because the kernel's time depends on its settings. sshd may drop a short input that
    # arrives together with the close.
    yield Row("abandoned input", rf"""[ "$ssh" != ssh ] || {{ ssh one true; ssh one true; exec ssh one site >/dev/null; }}
        mkfifo a b c; exec 3<>a 4<>b 5<>c; run='echo ready; read && site >/dev/null'
        $ssh one "$run" <&3 >a.out 2>&1 & closed=$!
        ssh -o '{PROXY_LINE}' one "$run" <&4 >b.out 2>&1 & closed+=" $!"
        $ssh one "$run" <&5 >c.out & open=$!
        until [ "$(cat ?.out | grep -c ready)" = 3 ]; do sleep 0.2; done 2>&-
        {CUT}; seq 99999 >a; seq 99999 >b; echo >&5; sleep 1; kill -HUP $closed; sleep 112; {RESTORE}
        wait $open; code=$?; sleep 10; kill $(ps -o pid= -u user) 2>&-; exit $code""", seconds_max=200)


def prompts():
    password = "PubkeyAuthentication no\nUser noisy\n"
    for name, tool, config in [("", "$ssh", ""), (" with the proxy line", "ssh", PROXY_LINE)]:
        # The first login's messages may come after its prompt.
        yield Row(f"prompts and their messages{name}",
                  TERMINAL + rf""" '{tool} one\n' '])? ' 'yes\n' 'password: ' 'wrong\n' 'try again' &&
                  grep -o -e 'Permanently added' -e 'A.banner' -e wrong screen""",
                  password + "UserKnownHostsFile new\n" + config, SILENT)
        for prompt, setting in [("host key", "UserKnownHostsFile new\n"), ("password", password)]:
            yield Row(f"timeout at a {prompt} prompt{name}",
                      TERMINAL + rf""" 'sh -c "timeout 3 {tool} one site; echo code \\$?"\n' 'code 124'""", setting + config, SILENT)
    yield Row("prompt in a background job", TERMINAL + r""" 'set -b; $ssh one site &\n' Stopped 'fg\n' '])? ' 'yes\n' 'local>'""",
              "UserKnownHostsFile new")
    yield Row("prompt that ends with a newline", r"""echo '[ -e answer ] || { echo Choose: >/dev/tty; head -1 </dev/tty >answer; }' >ask; """ +
              TERMINAL + r" '$ssh one site\n' Choose: '1\n' 'local>' && cat answer", "KnownHostsCommand /bin/sh ask")
    yield Row("prompt hides the password", r"""again=(); [ "$ssh" = ssh ] || again=('secret\n' password:); """ + TERMINAL +
              r""" '$ssh one site; stty\n' password: "${again[@]}" 'secret\n' 'local>' && ! grep -e secret -e -echo screen""", password)
    yield Row("prompt hides the password after Ctrl-Z", TERMINAL + r""" '$ssh one\n' password: '\x1a' 'local>' \
              '(sleep 1; echo re""ady) & fg %1\n' ready 'wrong\n' password: && ! grep wrong screen""", password, SILENT)
    yield Row("prompt restores the echo", TERMINAL + r""" 'sh -c "trap : INT; $ssh one; stty"\n' password: '\x03' speed '' 'local>' &&
              ! grep -e -echo screen""", password, SILENT)
    yield Row("no prompt, and input typed ahead", TERMINAL + r" '$ssh one head -1 \\| rev\nabc\n' cba '' 'local>'")
    for user in ("noisy", "cargo"):
        yield Row(f"no prompt for the account {user}", TERMINAL + rf" '$ssh {user}@one site >/dev/null\n' 'local>' && cat screen")
    yield Row("no prompt after from=", TERMINAL + r" '$ssh pinned@one site\n' 'local>'", route=SILENT)
    # Like ssh with a security key, this command asks only on a terminal.
    yield Row("prompt for a touch", r"""echo '[ -e asked ] || { [ -t 2 ] && printf "\rTouch\r\n" >&2; }; touch asked' >key; """ +
              TERMINAL + r" '$ssh one site\n' Touch '' 'local>'", "KnownHostsCommand /bin/sh key")
    yield Row("no prompt, and a master holds no terminal", TERMINAL + r""" '$ssh one site; echo held $(find /proc/*/fd \
              -lname $(tty) -o -lname /dev/tty 2>&- | grep -cE "^/proc/($(pgrep -d"|" "ssh|aqueduct"))/")\n' 'held 0'; ssh -O exit one""", MASTER)


def remedies():
    def ours(flags):
        return f"${{ssh/ ssh/ ssh {flags}}}"

    block = FIREWALL + " 'table inet t { chain i { type filter hook input priority 0; meta l4proto udp drop; }; }'; "
    allow = FIREWALL + r" insert rule inet t i udp dport $(grep -oP 'UDP ports? \K[\d-]+' advice || echo 1) accept; "
    yield Row("remedy: open the ports", f"{block}$ssh one site 2>advice; {allow}$ssh one 'echo; sleep 2' | {{ read; $ssh one site; }}", route=SILENT)
    yield Row("remedy: open the only port", f"{block}{ours('--ports 4000')} one site 2>advice; {allow}{ours('--ports 4000')} one site", route=SILENT)
    yield Row("remedy: set --ports", f"{block}{FIREWALL} insert rule inet t i udp dport 4000 accept; {ours('--ports 4000')} one site")
    yield Row("remedy: widen --ports", f"{ours('--ports 4000')} one 'echo; sleep 2' | {{ read; {ours('--ports 4000-4001')} one site; }}")
    yield Row("remedy: set --remote-path", f"{ours('--remote-path /run/server/aqueduct')} missing@one site")
    yield Row("remedy: the line of the help under cron", """mkdir .cargo; ln -s /run/client .cargo/bin; touch config
              [ "$ssh" = ssh ] || $ssh --help | grep '^ *ProxyCommand ' >config
              env -i HOME=$PWD PATH=${PATH#*:} ssh -F config user@one site""")
    yield Row("cause: a silent server", f"{ours('--remote-path false')} one site", route="ended without output")
    yield Row("cause: a wrong second password", r"""printf '#!/bin/sh\necho >>count; [ $(wc -l <count) = 2 ] || echo secret' >ask; chmod +x ask
              """ + ASKPASS + "SSH_ASKPASS=./ask $ssh one site", "PubkeyAuthentication no\nNumberOfPasswordPrompts 1",
              "the second login failed", ignored=DENIED)


def recent():
    for line in ("ChannelTimeout session=1h", "ObscureKeystrokeTiming no", "VersionAddendum test"):
        yield Row(line, config=line)
    yield Row("Tag", "$ssh -P far one site", "Match tagged far\nHostName two")
    yield Row("Match localnetwork", config="Match localnetwork 10.89.0.0/24\nHostName two")
    yield Row("Match command", config="Match command site\nHostName two", route="HostName would differ")
    yield Row("Match sessiontype", "echo 'echo $SITE' | $ssh -T one", "Match sessiontype exec\nHostName two", "HostName would differ")
    yield Row("masters behind two jump hosts", "for it in one two; do $ssh -J $it 10.89.0.1 site; done; ls; for it in one two; do ssh -J $it -O exit 10.89.0.1; done",
              "Host 10.*\n" + MASTER, "jump host")
