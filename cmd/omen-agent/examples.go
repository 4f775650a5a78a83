// SPDX-License-Identifier: Apache-2.0

package main

import "funlab.casa/omen/internal/util/clidoc"

// Each Examples method returns the examples of a command, for --help, the manual page and the
// command reference. A test parses every example.

func (*cli) Examples() []clidoc.Example {
	return []clidoc.Example{
		{Purpose: "Show the certificates and the next renewal", Command: "omen-agent status"},
		{Purpose: "Test a renewal without changing anything", Command: "omen-agent renew --dry-run"},
		{Purpose: "Find out why a renewal fails", Command: "omen-agent doctor"},
	}
}

func (*joinCommand) Examples() []clidoc.Example {
	return []clidoc.Example{
		{Purpose: "Join with the HASH that \"omen join-command nginx\" printed", Command: "omen-agent join https://bao.example.test:8200 HASH nginx"},
		{Purpose: "In cloud-init or Ansible, do not wait for the approval", Command: "omen-agent join https://bao.example.test:8200 HASH nginx --no-wait"},
	}
}

func (*renewCommand) Examples() []clidoc.Example {
	return []clidoc.Example{
		{Purpose: "Test a renewal without changing anything", Command: "omen-agent renew --dry-run"},
		{Purpose: "Renew all certificates now", Command: "omen-agent renew"},
		{Purpose: "Renew only the certificate for nginx", Command: "omen-agent renew --certificate nginx"},
	}
}

func (*runCommand) Examples() []clidoc.Example {
	return []clidoc.Example{
		{Purpose: "Run in the foreground on a host without systemd", Command: "omen-agent run --log-format json"},
	}
}

func (*statusCommand) Examples() []clidoc.Example {
	return []clidoc.Example{
		{Purpose: "Show the status", Command: "omen-agent status"},
		{Purpose: "Print it for a monitoring script", Command: "omen-agent status --json"},
	}
}

func (*doctorCommand) Examples() []clidoc.Example {
	return []clidoc.Example{
		{Purpose: "Run the usual checks", Command: "omen-agent doctor"},
		{Purpose: "Check only the login", Command: "omen-agent doctor --check login"},
		{Purpose: "Test the TPM without a server", Command: "omen-agent doctor --check tpm-operations"},
	}
}

func (*verifyCommand) Examples() []clidoc.Example {
	return []clidoc.Example{
		{Purpose: "Connect to each service and check its certificate", Command: "omen-agent verify"},
	}
}

func (*configCheckCommand) Examples() []clidoc.Example {
	return []clidoc.Example{
		{Purpose: "Check the configuration after editing it", Command: "omen-agent config check"},
		{Purpose: "Check a file before you install it", Command: "omen-agent config check --config new.toml"},
	}
}

func (*identityCommand) Examples() []clidoc.Example {
	return []clidoc.Example{
		{Purpose: "Show the TPM ID", Command: "omen-agent identity"},
		{Purpose: "Show only PCR 7, which measures Secure Boot", Command: "omen-agent identity --pcrs 7"},
	}
}

func (*profilesCommand) Examples() []clidoc.Example {
	return []clidoc.Example{
		{Purpose: "List the profiles", Command: "omen-agent profiles"},
		{Purpose: "Show the profile for nginx", Command: "omen-agent profiles nginx"},
	}
}

func (*unsealCommand) Examples() []clidoc.Example {
	return []clidoc.Example{
		{Purpose: "Unseal the keys before you start the services", Command: "omen-agent unseal"},
	}
}

func (*prepareUpdateCommand) Examples() []clidoc.Example {
	return []clidoc.Example{
		{Purpose: "Prepare for the VALUE that PCR 7 will have after an update", Command: "omen-agent prepare-update 7=VALUE"},
		{Purpose: "Remove the prepared values after the update", Command: "omen-agent prepare-update --clear"},
	}
}

func (*secretsCommand) Examples() []clidoc.Example {
	return []clidoc.Example{
		{Purpose: "Fetch a secret that has just changed", Command: "omen-agent secrets"},
	}
}

func (*loginCommand) Examples() []clidoc.Example {
	return []clidoc.Example{
		{Purpose: "Test the login", Command: "omen-agent login"},
		{Purpose: "Write a token for \"bao agent\"", Command: "omen-agent login --role bao-agent --sink /run/omen-agent/bao-agent.token"},
	}
}

func (*rollbackCommand) Examples() []clidoc.Example {
	return []clidoc.Example{
		{Purpose: "Restore the previous certificate for nginx", Command: "omen-agent rollback --certificate nginx"},
	}
}

func (*uninstallCommand) Examples() []clidoc.Example {
	return []clidoc.Example{
		{Purpose: "Restore the original files, after stopping omen-agent.service", Command: "omen-agent uninstall"},
	}
}

func (*forgetCommand) Examples() []clidoc.Example {
	return []clidoc.Example{
		{Purpose: "Delete the attestation key and the state directory", Command: "omen-agent forget"},
	}
}

func (*reportCommand) Examples() []clidoc.Example {
	return []clidoc.Example{
		{Purpose: "Update what \"omen hosts\" shows for this host", Command: "omen-agent report"},
	}
}

func (*versionCommand) Examples() []clidoc.Example {
	return []clidoc.Example{
		{Purpose: "Show the version as JSON", Command: "omen-agent version --json"},
	}
}
