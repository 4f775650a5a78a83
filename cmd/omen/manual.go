// SPDX-License-Identifier: Apache-2.0

package main

import (
	"strconv"
	"time"

	"funlab.casa/omen/internal/operator/autounseal"
	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/util/clidoc"
)

// manPageInfo returns the parts of the manual page that are not generated from commands and flags.
func manPageInfo(date time.Time) clidoc.ManPageInfo {
	return clidoc.ManPageInfo{
		Date: date, Version: version, Summary: "manage the certificates of a fleet of hosts in OpenBao",
		Description: `omen sets up OpenBao for hosts that log in with their TPM, adds hosts, defines which names each may have in its certificates,
and shows their state. The program on the hosts is omen-agent(1).

It connects to OpenBao like bao, with BAO_ADDR, BAO_CACERT, BAO_NAMESPACE, and BAO_TOKEN or the token of bao login. Only omen
auto-unseal stores state of its own. omen shows all changes before it asks for confirmation.`,
		ExitCodes: exitCodeEntries(),
		Sections:  []clidoc.Section{{Title: "FLEET FILE", Entries: fleetKeyEntries()}},
		Files: []clidoc.Entry{
			{Name: "fleet.toml", Text: "The fleet file, in the current folder."},
			{Name: "/usr/share/doc/omen/examples/fleet.toml", Text: "An example."},
			{Name: "/usr/share/omen/fleet.schema.json", Text: "The form of a fleet file, for editors: see omen schema."},
			{Name: "/usr/share/omen/prometheus/omen.rules.yml", Text: "Prometheus alert rules for the metrics of omen-agent."},
			{Name: "/usr/share/omen/grafana/omen.json", Text: "A Grafana dashboard for the same metrics."},
			{Name: autounseal.SharesPath, Text: "The key shares of omen auto-unseal, sealed by the TPM."},
		},
		SeeAlso: []string{"omen-agent(1)"},
	}
}

func exitCodeEntries() []clidoc.Entry {
	return []clidoc.Entry{
		{Name: "0", Text: "Done."},
		{Name: strconv.Itoa(exitOther), Text: "Something else."},
		{Name: strconv.Itoa(exitUsage), Text: "Command line or fleet file."},
		{Name: strconv.Itoa(exitRefused), Text: "Refused by OpenBao."},
		{Name: strconv.Itoa(exitUnreachable), Text: "OpenBao cannot be reached."},
		{Name: strconv.Itoa(exitDifference), Text: "There are differences or findings. This is not an error."},
	}
}

func fleetKeyEntries() (entries []clidoc.Entry) {
	fleet.DescribeKeys(func(key, text string) { entries = append(entries, clidoc.Entry{Name: key, Text: text}) })
	return entries
}
