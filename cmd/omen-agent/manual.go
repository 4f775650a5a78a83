// SPDX-License-Identifier: Apache-2.0

package main

import (
	"strconv"
	"time"

	"funlab.casa/omen/internal/host/config"
	"funlab.casa/omen/internal/util/clidoc"
)

// manPageInfo returns the parts of the manual page that are not derived from the commands and
// flags.
func manPageInfo(date time.Time) clidoc.ManPageInfo {
	return clidoc.ManPageInfo{
		Date: date, Version: version, Summary: "keep this host's certificates by TPM attestation",
		Description: `omen-agent logs in to OpenBao with this host's TPM, requests certificates for keys that never leave the host, and installs them
for Keylime or any other service. It restarts the services and checks that they present the new certificates. If not, it restores
the previous ones.

It runs as omen-agent.service, and at boot as omen-agent-unseal.service. An error has one line with step and cause, and one with a
hint.`,
		ExitCodes: exitCodeEntries(),
		Files: []clidoc.Entry{
			{Name: config.DefaultPath, Text: "The configuration, agent.toml(5). After a change: systemctl reload omen-agent.service."},
			{Name: "/var/lib/omen-agent", Text: "Certificates with earlier versions, and the record of the TPM."},
			{Name: "/run/omen-agent", Text: "Unsealed keys and secrets, in memory."},
		},
		SeeAlso: []string{"agent.toml(5)", "systemd.service(5)", "systemd.generator(7)"},
	}
}

func exitCodeEntries() []clidoc.Entry {
	var entries []clidoc.Entry
	for code, text := range []string{
		0: "Done.", exitOther: "Something else.", exitUsage: "Command line or configuration.", exitRefused: "Refused by the server.",
		exitUnreachable: "The server cannot be reached.", exitTPM: "The TPM.", exitIssuing: "A certificate could not be issued, or was not as requested.",
		exitInstall: "Installation.", exitProbe: "A service does not present the new or installed certificate. The message says whether it was rolled back.",
		exitWaiting: "join --no-wait: an operator has not approved this host yet.",
	} {
		entries = append(entries, clidoc.Entry{Name: strconv.Itoa(code), Text: text})
	}
	return entries
}

// Each Help method returns the long description of a command, for both the manual page and --help.

func (*joinCommand) Help() string {
	return `An operator gets the command from omen join-line. The hash in it verifies the server: until this host has a CA, it
trusts nothing else, and only requests the join document.

If an operator has to approve this host, it shows a code, the beginning of the TPM ID, which the operator enters in omen
approve. The command waits until then. With --no-wait it exits with code 9: run it again later.

Then it writes /etc/omen-agent/agent.toml and the CA files, installs the certificates, and enables omen-agent.service,
which renews them. An existing agent.toml is extended if it only has [tpm], [seal], [boot], [metrics], and [[certificate]]
tables that say how a program starts or where its files are. If it has [openbao], it is not changed: the command shows the
difference and exits with code 2.

If the host has already joined, nothing is changed. To add a program, run the command with one more word. To update
addresses and CAs, run a newer command. If it is refused or interrupted, all changes are undone. After a power cut, run it
again.

With --output json: already, host, certificates (name, common_name, serial, not_before, not_after), not_proven and
renewer; while an operator has to approve the host, only code.`
}

func (*runCommand) Help() string {
	return `Renews certificates after two thirds of their lifetime. It renews earlier if the server asks for it, if the configuration, the
CAs, the TPM or installed files have changed, or if a service uses older certificates. It unseals keys, and checks everything
else every ten minutes. After a failure it waits up to half an hour, longer each time; after a refusal that needs an operator,
an hour. There is at most one attempt a minute.

It also keeps the tokens of [[sink]] fresh, and serves [workload_api]. Errors there never stop a renewal.

On SIGHUP it reloads agent.toml. If the file has an error, it logs it and keeps the old configuration. On SIGTERM it finishes or
undoes a running installation, then stops.

Under systemd (Type=notify), services that are ordered after it start when their certificates are installed, or after
[boot] hold.`
}

func (*doctorCommand) Help() string {
	return `It checks everything that a renewal needs, in the order of a renewal, and says how to fix what it finds. It continues
after errors, works with a broken configuration, and changes nothing on this host. Run it as root, since other users
cannot read everything. It prints the problems, and one line for all other checks. Use --all, --check or --output json to
show everything.

It logs in to OpenBao and discards the token. If the host is not enrolled, this can add it to the list of hosts that wait
for approval, like any login. It also asks the CA to sign what is no request, with its own PKI roles and with those of
hosts that do not exist, to see what its policy allows. Nothing is issued.

The exit code is that of the first problem: 2 configuration, 5 TPM, 4 OpenBao is not reached, 3 OpenBao refuses, 6
issuing, 7 installed files and rivals, 8 services. Warnings alone are 0.`
}

func (*rollbackCommand) Help() string {
	return `Restores the previous certificates with their configuration, restarts the services and checks that they present them.
After an interrupted installation, it restores the last proven certificates. Before the first installation by omen-agent,
it restores what was there originally.

If there are no previous certificates, or one has expired, was changed or does not match its key, nothing is changed.
If a service does not present them, the current certificates are restored.

Stop omen-agent run first, since it renews as soon as a renewal is due. No network is needed. Sealed keys need the TPM.`
}

func (*uninstallCommand) Help() string {
	return `Restores this host to its state before the first installation: the folder of the certificates with all files, modes and
owners, and the configuration of Keylime. Services that were running are restarted, others are stopped. All certificates and
keys of omen-agent are removed.

It keeps agent.toml and the record of the TPM, which omen-agent forget removes. OpenBao is not changed. If it is
interrupted, run it again. Stop omen-agent run first.`
}

func (*loginCommand) Help() string {
	return `Logs in to OpenBao. Without --sink or --print, it shows the name of this host in OpenBao and discards the token.

--sink writes the token to a file with mode 0600, for a script or for bao agent with its method token_file. The file
must be on a tmpfs, in a folder of root's. The role must not be the one in [openbao], and must have host_policy=false:
otherwise whoever reads the file could get certificates in this host's name. If there is a [[sink]] table for this file, it
defines role and owner, and omen-agent run keeps the token fresh.

--print is for scripts. It refuses to write to a terminal. With --output json it also prints host and lifetime.`
}

func (*programsCommand) Help() string {
	return `Without a word, it lists the programs that this host knows, with the unit and the folder of each. With words, it prints
their data files, as an example for another program. To add or replace a program:

  omen-agent programs nginx > /etc/omen-agent/programs/shop.toml

Then edit the file. agent.toml(5) has its keys. With --output json: word, unit, action, folder, probe, add and file, also for
words; it fails if the data file of one has an error.`
}
