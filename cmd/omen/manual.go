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
		Description: `omen sets up OpenBao for hosts that log in with their TPM. It enrols hosts, defines which names each host
may have in its certificates, and shows their state. The program on the hosts is omen-agent(1).

omen shows all changes before it asks for confirmation. It keeps its state in OpenBao, and only "omen
auto-unseal" stores anything on the local machine.`,
		ExitCodes: exitCodeEntries(),
		Environment: []clidoc.Entry{
			{Name: "BAO_ADDR", Text: "Address of OpenBao, such as https://bao.example.test:8200."},
			{Name: "BAO_CACERT", Text: "PEM file with the CA of OpenBao's listener certificate. Default: the system trust store."},
			{Name: "BAO_TOKEN", Text: `Your token. Default: the token that "bao login" saved.`},
			{Name: "BAO_NAMESPACE", Text: "OpenBao namespace of the fleet. It must match namespace in the fleet file, if both are set."},
			{Name: "BAO_TLS_SERVER_NAME", Text: "Name to expect in OpenBao's certificate, if it differs from the address."},
			{Name: "BAO_CLIENT_TIMEOUT", Text: "Time limit for each request, such as 5m."},
			{Name: "BAO_MAX_RETRIES", Text: "How often to retry a failed request."},
			{Name: "BAO_SKIP_VERIFY", Text: "Not supported. omen refuses to send your token to a server that it has not verified."},
			{Name: "HTTPS_PROXY", Text: "Proxy for requests to OpenBao and for downloads from TPM vendors."},
			{Name: "NO_COLOR", Text: "If it is not empty, output has no color. Color is used only on a terminal, and never with TERM=dumb."},
		},
		Sections: []clidoc.Section{{Title: "FLEET FILE", Entries: fleetKeyEntries()}},
		Files: []clidoc.Entry{
			{Name: "fleet.toml", Text: "The fleet file, in the current directory."},
			{Name: "/usr/share/doc/omen/", Text: "The manual."},
			{Name: "/usr/share/doc/omen/examples/fleet.toml", Text: "An example fleet file."},
			{Name: "/usr/share/omen/fleet.schema.json", Text: "The JSON schema of the fleet file, for editors."},
			{Name: "/usr/share/omen/prometheus/omen.rules.yml", Text: "Prometheus alert rules for the metrics of omen-agent."},
			{Name: "/usr/share/omen/grafana/omen.json", Text: "A Grafana dashboard for the same metrics."},
			{Name: autounseal.SharesPath, Text: "The key shares that \"omen auto-unseal\" has sealed to the TPM."},
		},
		SeeAlso: []string{"omen-setup(1)", "omen-agent(1)", "fleet.toml(5)"},
	}
}

func exitCodeEntries() []clidoc.Entry {
	return []clidoc.Entry{
		{Name: "0", Text: "Success."},
		{Name: strconv.Itoa(exitOther), Text: "Unexpected error, or a failure that no other code covers."},
		{Name: strconv.Itoa(exitUsage), Text: "Invalid command line or fleet file."},
		{Name: strconv.Itoa(exitRefused), Text: "OpenBao refused a request."},
		{Name: strconv.Itoa(exitUnreachable), Text: "OpenBao is unreachable."},
		{Name: strconv.Itoa(exitDifference), Text: "The command ran, and found differences, problems or unfinished work."},
	}
}

func fleetKeyEntries() (entries []clidoc.Entry) {
	fleet.DescribeKeys(func(key, text string) { entries = append(entries, clidoc.Entry{Name: key, Text: text}) })
	return entries
}
