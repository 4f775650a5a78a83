// SPDX-License-Identifier: Apache-2.0

package main

import (
	"strconv"
	"time"

	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/util/clidoc"
)

// manPageInfo returns the parts of the manual page that are not derived from the commands and
// flags.
func manPageInfo(date time.Time) clidoc.ManPageInfo {
	return clidoc.ManPageInfo{
		Date: date, Version: version, Summary: "get and renew this host's certificates with its TPM",
		Description: `omen-agent logs in to OpenBao with this host's TPM, requests certificates for keys that never leave the
host, and installs them for Keylime or any other service. It then reloads the services and checks that they
use the new certificates. If they do not, it rolls back.

It runs as omen-agent.service, and at boot as omen-agent-unseal.service. When a command fails, it prints the
failed step and the cause on one line, and a hint on the next.`,
		ExitCodes: exitCodeEntries(),
		Environment: []clidoc.Entry{
			{Name: "BAO_*, VAULT_*", Text: "Ignored. omen-agent takes OpenBao's address and CA from agent.toml, and logs in only with the TPM."},
			{Name: "HTTPS_PROXY", Text: "Ignored. omen-agent connects to OpenBao directly."},
			{Name: "NO_COLOR", Text: "If it is not empty, output has no color. Color is used only on a terminal, and never with TERM=dumb."},
		},
		Files: []clidoc.Entry{
			{Name: config.DefaultPath, Text: "The configuration file, described in agent.toml(5). After a change, run \"systemctl reload omen-agent.service\"."},
			{Name: "/var/lib/omen-agent", Text: "The current and earlier certificates, and omen-agent's state."},
			{Name: "/run/omen-agent", Text: "Unsealed keys and secrets, in memory."},
			{Name: "/usr/share/doc/omen/", Text: "The manual, to which hints refer. The package omen installs it on the operator's machine."},
		},
		SeeAlso: []string{"agent.toml(5)", "systemd.service(5)", "systemd.generator(7)"},
	}
}

func exitCodeEntries() []clidoc.Entry {
	var entries []clidoc.Entry
	for code, text := range []string{
		0: "Success.", exitOther: "Unexpected error.", exitUsage: "Invalid command line or configuration.", exitRefused: "OpenBao refused the login or a request.",
		exitUnreachable: "OpenBao is unreachable or sealed.", exitTPM: "The TPM is unavailable or failed.", exitIssuing: "A certificate could not be issued, or was not as requested.",
		exitInstall: "A certificate could not be installed.", exitProbe: "A service is not using the new or installed certificate. The message says whether it was rolled back.",
		exitWaiting: "This host is still waiting for an operator to approve it, or to record its login key (\"join --no-wait\").",
	} {
		entries = append(entries, clidoc.Entry{Name: strconv.Itoa(code), Text: text})
	}
	return entries
}

// Each Help method returns the long description of a command, for both the manual page and --help.

func (*joinCommand) Help() string {
	return `Get this command from an operator, who prints it with "omen join-command". The hash in it authenticates
OpenBao, so the host needs no CA in advance.

If the host needs approval, the command shows a code and waits until the operator enters it in "omen
approve". It then writes /etc/omen-agent/agent.toml and the CA files, installs the certificates, and enables
omen-agent.service to renew them. If the join is refused or interrupted, all changes are undone. After a
power failure, run it again.

Running the same command again only fetches missing secrets. To add a service, run it again with one more
profile. To update OpenBao's addresses and CAs, run a newer join command.

An existing agent.toml is extended if it has only local settings, such as [tpm], [seal], [boot], [metrics],
[alarm], [[secret]], and [[certificate]] tables that say how a service starts or where its files are. If it
has an [openbao] table that you wrote, the command changes nothing, shows the difference and exits with code
2.

The JSON output has the keys "already", "host", "certificates", "not_proven" and "renewer". While the host
is waiting for approval, it has only the key "code".`
}

func (*runCommand) Help() string {
	return `This is the command that omen-agent.service runs. It renews a 24-hour certificate after about 15 hours,
before two thirds of its lifetime have passed. It renews earlier if OpenBao asks it to, if a service uses an
older certificate, or if the configuration, the CAs, the TPM or the installed files have changed. It checks
for these changes every ten minutes.

After a failure, it retries with a growing delay of one minute to half an hour. After a refusal that only an
operator can fix, it waits an hour. Once a certificate has expired, it retries within five minutes.

It also unseals keys, keeps the tokens of [[sink]] tables fresh, and serves [workload_api]. A failure of a
sink or of the Workload API never stops a renewal.

On SIGHUP, it reloads agent.toml. If the file has an error, it logs the error and keeps the old
configuration. On SIGTERM, it finishes or undoes a running installation, then exits.

Under systemd, services that are ordered after it start once their certificates are installed, or when hold
in [boot] has passed.`
}

func (*doctorCommand) Help() string {
	return `Checks everything that a renewal needs, and prints each problem with a hint. It works with a broken
configuration, continues after errors, and changes nothing on this host. Run it as root, because other users
cannot run all checks.

It logs in to OpenBao and discards the token. As with any login, a host that is not enrolled may be added to
the machines that are waiting for approval. It also tests permissions by sending deliberately invalid
signing requests, so nothing is issued.

The first problem determines the exit code: 2 for the configuration, 5 for the TPM, 4 if OpenBao is
unreachable, 3 if the login is refused, 6 for issuing, 7 for installed files and conflicting jobs, and 8 for
services. With only warnings, the exit code is 0.`
}

func (*rollbackCommand) Help() string {
	return `Restores the previous certificates and their configuration, reloads the services, and checks that they use
those certificates. If a service does not, the current certificates are put back. After an interrupted
installation, it restores the last verified certificates. After the first installation, it restores the
original files.

Nothing is changed if there are no previous certificates, or if one has expired, was modified or does not
match its key.

Stop omen-agent.service first, or it will renew again as soon as a renewal is due. A rollback needs no
network, but TPM-sealed keys need the TPM.`
}

func (*uninstallCommand) Help() string {
	return `Removes all certificates and keys that omen-agent has installed. It restores the certificate directories,
with their original files, modes and owners, and Keylime's configuration.

A Keylime service is restarted if it ran before the first installation, and is stopped otherwise. Any other
service keeps running. If it had no certificate before Omen, give it one before its next restart.

Stop omen-agent.service first. If the command is interrupted, run it again. It does not change OpenBao or
agent.toml. To also delete the attestation key and the state directory, run "omen-agent forget" afterwards.`
}

func (*loginCommand) Help() string {
	return `Without --sink or --print, logs in to OpenBao, shows this host's name and policies, and discards the token.

--sink writes the token to a file with mode 0600, for a script or for the token_file method of "bao agent".
The file must be on a tmpfs, in a directory owned by root. If agent.toml has a [[sink]] table for the file,
that table sets the role and the owner, and omen-agent.service keeps the token fresh.

A sink needs its own role with host_policy=false, not the role in [openbao]. Otherwise anyone who reads the
file could get certificates in this host's name.

--print is for scripts, and refuses to write to a terminal. The JSON output also has the host's name and the
token's lifetime.`
}

func (*profilesCommand) Help() string {
	return `A profile tells omen-agent where a service reads its certificate and how to reload it. Without arguments,
this command lists the profiles with their systemd unit and certificate directory.

With arguments, it prints the files of those profiles. To add or override a profile, save such a file in
/etc/omen-agent/profiles and edit it. agent.toml(5) describes its keys.

The JSON output has the keys "word" (the profile's name), "unit", "action", "folder", "probe", "add" and
"file". The command fails if a profile file has an error.`
}

func (*renewCommand) Help() string {
	return `Unlike "certbot renew", this command always renews, whether or not a renewal is due. It installs the new
certificates, reloads or restarts their services, and checks that the services use them. If a service does
not, it rolls back.

--dry-run creates keys, logs in, has OpenBao validate each signing request, and checks that the services
exist. It prints what a real run would renew and reload, and fails with the same exit codes. The requests
carry an invalid signature, so no certificate is issued. The renewal schedule and the alarms do not change.

A dry run does not fetch secrets, and cannot tell whether a service will accept its new certificate. It also
does not check the CA's constraints on names, path length and key usage, which need an issued certificate.
OpenBao records its login like any other.

You rarely need to run this command, because omen-agent.service renews automatically. If a renewal fails, run
"omen-agent doctor".`
}

func (*statusCommand) Help() string {
	return `Shows the overall state, any alarms, each certificate with its expiry and how its key is stored, and the
reason for the last failed renewal. It does not log in to OpenBao.`
}

func (*unsealCommand) Help() string {
	return `Unseals the keys with the TPM, and makes them available to the services in memory. It needs no network.
omen-agent-unseal.service runs it at boot, so you need it only on a host without systemd.`
}

func (*prepareUpdateCommand) Help() string {
	return `A TPM-sealed key can be unsealed only while certain platform configuration registers (PCRs) keep their
values. Before an update that changes them, pass the new values. omen-agent then renews the
certificates, with keys that can be unsealed both before and after the update.

To find the new values, run "omen-agent identity" on an identical machine that already has the update.`
}

func (*identityCommand) Help() string {
	return `The TPM ID identifies this host to OpenBao. An operator needs it to enrol the host without SSH or an
approval code. The command works without agent.toml.`
}
