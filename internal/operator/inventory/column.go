// SPDX-License-Identifier: Apache-2.0

package inventory

import (
	"slices"
	"strings"
)

// A column is what a list says of a host. Programs have columns by their own words.
type column string

const (
	noColumn      column = ""
	hostColumn    column = "host"
	namesColumn   column = "names"
	addressColumn column = "address"
	programColumn column = "program"
	tpmColumn     column = "tpm"
	ekColumn      column = "ek_certificate"
	userColumn    column = "ssh_user"
	portColumn    column = "port"
)

// columnHeaders are how lists call the columns, without blanks and signs, also where a spreadsheet
// puts semicolons. Where a list has two of them, the first counts.
var columnHeaders = map[column][]string{
	hostColumn: {"host", "hostname", "inventoryhostname", "servername", "computername", "machinename", "devicename", "nodename", "vmname", "rechnername", "nomdhôte",
		"server", "computer", "machine", "node", "vm", "name", "fqdn", "dnsname"},
	namesColumn:   {"names", "fqdn", "fqdns", "dnsname", "dnsnames", "domains", "domainnames", "sans", "san", "subjectalternativenames", "aliases", "certificatenames", "servernames", "vhosts"},
	addressColumn: {"address", "ip", "ipaddress", "ipv4", "ipv4address", "ipaddr", "ansiblehost", "ansiblesshhost", "primaryip", "primaryip4", "primaryipaddress", "managementip", "mgmtip", "privateip", "privateipaddress", "ipadresse", "adresseip"},
	programColumn: {"program", "programs", "service", "services", "software", "application", "applications", "app", "apps", "groups", "role", "roles", "function"},
	tpmColumn:     {"tpm", "tpmid", "tpmids", "tpmhash"},
	ekColumn:      {"ekcertificate", "ekcert", "endorsementcertificate"},
	userColumn:    {"sshuser", "ansibleuser", "ansiblesshuser"},
	portColumn:    {"sshport", "ansibleport", "ansiblesshport"},
}

// columnPriority is in which columns choose their titles.
var columnPriority = []column{hostColumn, namesColumn, addressColumn, programColumn, tpmColumn, ekColumn, userColumn, portColumn}

// matchColumns says what each title of a list stands for, and which titles stand for nothing.
func matchColumns(headers []string) (columns []column, unused []string) {
	columns = make([]column, len(headers))
	normalized := make([]string, len(headers))
	for i, header := range headers {
		normalized[i] = strings.Join(tokenize(header), "")
		columns[i] = column(exactProgram(header))
	}
	for _, col := range columnPriority {
		for _, header := range columnHeaders[col] {
			if index := slices.Index(normalized, header); index >= 0 && columns[index] == noColumn {
				columns[index] = col
				break
			}
		}
	}
	for i, header := range headers {
		if columns[i] == noColumn && normalized[i] != "" {
			unused = append(unused, header)
		}
	}
	return columns, unused
}
