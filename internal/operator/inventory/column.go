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

// titles are how lists call the columns, without blanks and signs, also where a spreadsheet
// puts semicolons. Where a list has two of them, the first counts.
var titles = map[column][]string{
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

// order is in which columns choose their titles.
var order = []column{hostColumn, namesColumn, addressColumn, programColumn, tpmColumn, ekColumn, userColumn, portColumn}

// columnsOf says what each title of a list stands for, and which titles stand for nothing.
func columnsOf(said []string) (columns []column, unused []string) {
	columns = make([]column, len(said))
	plain := make([]string, len(said))
	for i, title := range said {
		plain[i] = strings.Join(partsOf(title), "")
		columns[i] = column(programOf(title))
	}
	for _, c := range order {
		for _, title := range titles[c] {
			if at := slices.Index(plain, title); at >= 0 && columns[at] == noColumn {
				columns[at] = c
				break
			}
		}
	}
	for i, title := range said {
		if columns[i] == noColumn && plain[i] != "" {
			unused = append(unused, title)
		}
	}
	return columns, unused
}
