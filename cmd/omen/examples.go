// SPDX-License-Identifier: Apache-2.0

package main

import "funlab.casa/omen/internal/util/clidoc"

// Each Examples method returns the examples of a command, for --help, the manual page and the
// command reference. A test parses every example.

func (*cli) Examples() []clidoc.Example {
	return []clidoc.Example{
		{Purpose: "Set up OpenBao, once", Command: "omen init --domain example.test"},
		{Purpose: "Enrol the hosts in fleet.toml and install their certificates", Command: "omen apply --package omen-agent_*_amd64.deb"},
		{Purpose: "Check that renewals will keep working", Command: "omen status"},
	}
}

func (*initCommand) Examples() []clidoc.Example {
	return []clidoc.Example{
		{Purpose: "Create a root CA that is limited to one domain", Command: "omen init --domain example.test"},
		{Purpose: "Also create a CA for Keylime's client certificates", Command: "omen init --domain example.test --keylime"},
		{Purpose: "Use an existing PKI mount whose root is kept offline", Command: "omen init --pki pki_int --pki-root root.pem"},
		{Purpose: "Accept the TPMs of virtual machines", Command: "omen init --virtual-roots swtpm-cas.pem"},
	}
}

func (*autoUnsealCommand) Examples() []clidoc.Example {
	return []clidoc.Example{
		{Purpose: "Store the key shares on this OpenBao node", Command: "omen auto-unseal"},
		{Purpose: "Go back to unsealing manually", Command: "omen auto-unseal --off"},
	}
}

func (*importCommand) Examples() []clidoc.Example {
	return []clidoc.Example{
		{Purpose: "Create fleet.toml from the hosts that OpenBao already has", Command: "omen import"},
		{Purpose: "Create it from a spreadsheet of web servers", Command: "omen import hosts.csv --profile nginx --domain example.test"},
	}
}

func (*validateCommand) Examples() []clidoc.Example {
	return []clidoc.Example{
		{Purpose: "Check a change before you commit it", Command: "omen validate"},
	}
}

func (*planCommand) Examples() []clidoc.Example {
	return []clidoc.Example{
		{Purpose: "Preview the changes", Command: "omen plan"},
		{Purpose: "Preview the changes for one host", Command: "omen plan web3"},
		{Purpose: "Include the names and profiles that you removed from the file", Command: "omen plan --prune"},
	}
}

func (*applyCommand) Examples() []clidoc.Example {
	return []clidoc.Example{
		{Purpose: "Apply fleet.toml, and install or upgrade omen-agent where needed", Command: "omen apply --package omen-agent_*_amd64.deb"},
		{Purpose: "Check and repair one host", Command: "omen apply web3"},
		{Purpose: "In a script, wait until every host has picked up the change", Command: "omen apply --yes --wait 10m"},
	}
}

func (*joinCommandCommand) Examples() []clidoc.Example {
	return []clidoc.Example{
		{Purpose: "Print the join command for a web server", Command: "omen join-command nginx"},
		{Purpose: "Also add the root CA to the host's system trust store", Command: "omen join-command nginx trust"},
	}
}

func (*pendingCommand) Examples() []clidoc.Example {
	return []clidoc.Example{
		{Purpose: "List the waiting machines", Command: "omen pending"},
	}
}

func (*approveCommand) Examples() []clidoc.Example {
	return []clidoc.Example{
		{Purpose: "Approve a machine as web5, and enter its code at the prompt", Command: "omen approve web5"},
		{Purpose: "Pass the code in a script", Command: "echo 1b1d-66dd-576f-b066-f05f | omen approve web5"},
	}
}

func (*denyCommand) Examples() []clidoc.Example {
	return []clidoc.Example{
		{Purpose: "Reject the machine that shows this code", Command: "omen deny 1b1d-66dd-576f-b066-f05f"},
	}
}

func (*statusCommand) Examples() []clidoc.Example {
	return []clidoc.Example{
		{Purpose: "Check OpenBao and all hosts", Command: "omen status"},
		{Purpose: "From cron, print only if something needs attention", Command: "omen status --quiet --file /etc/omen/fleet.toml"},
	}
}

func (*hostsCommand) Examples() []clidoc.Example {
	return []clidoc.Example{
		{Purpose: "List all hosts", Command: "omen hosts"},
		{Purpose: "List web servers with a certificate that expires within six hours", Command: "omen hosts 'web*' --expires-within 6h"},
		{Purpose: "List hosts that have not logged in for a week, as JSON", Command: "omen hosts --not-seen-for 7d --json"},
	}
}

func (*hostCommand) Examples() []clidoc.Example {
	return []clidoc.Example{
		{Purpose: "Find out why a host is refused", Command: "omen host web3"},
	}
}

func (*auditCommand) Examples() []clidoc.Example {
	return []clidoc.Example{
		{Purpose: "Audit OpenBao", Command: "omen audit"},
	}
}

func (*renewCommand) Examples() []clidoc.Example {
	return []clidoc.Example{
		{Purpose: "Renew the certificates of two hosts", Command: "omen renew web3 web4"},
	}
}

func (*quarantineCommand) Examples() []clidoc.Example {
	return []clidoc.Example{
		{Purpose: "Block a compromised host and revoke its certificates", Command: "omen quarantine web3 --revoke"},
	}
}

func (*enableCommand) Examples() []clidoc.Example {
	return []clidoc.Example{
		{Purpose: "Let a quarantined host log in again", Command: "omen enable web3"},
	}
}

func (*replaceTPMCommand) Examples() []clidoc.Example {
	return []clidoc.Example{
		{Purpose: "Assign the new TPM by the code that the machine shows", Command: "omen replace-tpm web3 1b1d-66dd-576f-b066-f05f"},
	}
}

func (*removeCommand) Examples() []clidoc.Example {
	return []clidoc.Example{
		{Purpose: "Remove a host that you have retired, and revoke its certificates", Command: "omen remove web3 --revoke"},
	}
}

func (*unbanCommand) Examples() []clidoc.Example {
	return []clidoc.Example{
		{Purpose: "List the banned TPMs", Command: "omen unban"},
		{Purpose: "Let the TPM of a removed host enrol again", Command: "omen unban web3"},
	}
}

func (*promoteCommand) Examples() []clidoc.Example {
	return []clidoc.Example{
		{Purpose: "Accept the boot state of web3 after an update", Command: "omen baseline promote web3"},
		{Purpose: "Accept it for 30 days only", Command: "omen baseline promote web3 --for 30d"},
		{Purpose: "Review and accept an update of all web servers", Command: "omen baseline promote 'web*'"},
	}
}

func (*caShowCommand) Examples() []clidoc.Example {
	return []clidoc.Example{
		{Purpose: "Show the CAs", Command: "omen ca"},
		{Purpose: "Save the root certificate for a client", Command: "omen ca --pem > omen-root.crt"},
	}
}

func (*caReplaceCommand) Examples() []clidoc.Example {
	return []clidoc.Example{
		{Purpose: "Start the rotation, or perform its next step", Command: "omen ca replace"},
		{Purpose: "Continue without a host that is switched off", Command: "omen ca replace --without web4"},
	}
}

func (*schemaCommand) Examples() []clidoc.Example {
	return []clidoc.Example{
		{Purpose: "Save the schema", Command: "omen schema > fleet.schema.json"},
	}
}

func (*versionCommand) Examples() []clidoc.Example {
	return []clidoc.Example{
		{Purpose: "Show the version as JSON", Command: "omen version --json"},
	}
}

func (*createPolicyCommand) Examples() []clidoc.Example {
	return []clidoc.Example{
		{Purpose: "Allow a mounted image and omen-agent", Command: "omen runtime-policy create base /mnt/image omen-agent_*_amd64.deb"},
	}
}

func (*addToPolicyCommand) Examples() []clidoc.Example {
	return []clidoc.Example{
		{Purpose: "Allow the scripts that node1 has in /usr/local/bin", Command: "omen runtime-policy add node1 --at /usr/local/bin scripts"},
		{Purpose: "Allow the programs of an exported container", Command: "omen runtime-policy add node1 container.tar"},
		{Purpose: "Allow updates in a named policy, before the hosts install them", Command: "omen runtime-policy add base *.deb"},
	}
}

func (*checkPolicyCommand) Examples() []clidoc.Example {
	return []clidoc.Example{
		{Purpose: "List the files that have failed a host", Command: "omen runtime-policy check node1"},
		{Purpose: "Find out whether a host would pass a policy", Command: "omen runtime-policy check base node1"},
	}
}

func (*settingsCommand) Examples() []clidoc.Example {
	return []clidoc.Example{{Purpose: "Print the file for omen-agent join --settings", Command: "omen settings web3"}}
}

func (*backupSetupCommand) Examples() []clidoc.Example {
	return []clidoc.Example{{Purpose: "Make the nightly backup save this machine's files too", Command: "omen backup setup"}}
}

func (*backupRunCommand) Examples() []clidoc.Example {
	return []clidoc.Example{{Purpose: "Save a backup here, and copy it to another machine", Command: "omen backup run --copy /usr/local/bin/copy-backup"}}
}

func (*backupDecryptCommand) Examples() []clidoc.Example {
	return []clidoc.Example{{Purpose: "Print the files of an archive, for tar", Command: "omen backup decrypt omen-bao-20270108T023000Z.zip"}}
}
