// SPDX-License-Identifier: Apache-2.0

package inventory

import (
	"fmt"
	"slices"
	"strings"
)

// A column identifies the meaning of a column in a host list. In addition to these constants, the
// name of a program is a valid column.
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

// columnHeaders lists the accepted headers for each column, in lower case and without spaces or
// punctuation. It includes German and French headers, from locales whose spreadsheets use
// semicolons. If a list has several headers for one column, the header that comes first here wins.
var columnHeaders = map[column][]string{
	hostColumn: {"host", "hostname", "inventoryhostname", "servername", "computername", "machinename", "devicename", "nodename", "vmname", "rechnername", "nomdhôte",
		"server", "computer", "machine", "node", "vm", "name", "fqdn", "dnsname"},
	namesColumn:   {"names", "fqdn", "fqdns", "dnsname", "dnsnames", "domains", "domainnames", "sans", "san", "subjectalternativenames", "aliases", "certificatenames", "servernames", "vhosts"},
	addressColumn: {"address", "ip", "ipaddress", "ipv4", "ipv4address", "ipaddr", "ansiblehost", "ansiblesshhost", "primaryip", "primaryip4", "primaryipaddress", "managementip", "mgmtip", "privateip", "privateipaddress", "ipadresse", "adresseip"},
	programColumn: {"program", "programs", "profile", "profiles", "service", "services", "software", "application", "applications", "app", "apps", "groups", "role", "roles", "function"},
	tpmColumn:     {"tpm", "tpmid", "tpmids", "tpmhash"},
	ekColumn:      {"ekcertificate", "ekcert", "endorsementcertificate"},
	userColumn:    {"sshuser", "ansibleuser", "ansiblesshuser"},
	portColumn:    {"sshport", "ansibleport", "ansiblesshport"},
}

// columnPriority is the order in which columns are matched, which matters for headers that fit more
// than one column.
var columnPriority = []column{hostColumn, namesColumn, addressColumn, programColumn, tpmColumn, ekColumn, userColumn, portColumn}

// matchColumns returns the column for each header, and the headers that it does not recognize.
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

// selectHeaders returns one header for each recognized column, and the other headers. Of several headers that
// name the same program, it uses the last.
func selectHeaders(headers []string) (used, unused []string) {
	columns, unused := matchColumns(headers)
	lastIndex := map[column]int{}
	for i, col := range columns {
		lastIndex[col] = i
	}
	for i, col := range columns {
		switch {
		case col == noColumn:
		case lastIndex[col] == i:
			used = append(used, headers[i])
		default:
			unused = append(unused, headers[i])
		}
	}
	return used, unused
}

// maxNamedColumns is the number of ignored columns that a note names.
const maxNamedColumns = 100

// noteIgnoredColumns returns a note that names the headers, or no note if there are none.
func noteIgnoredColumns(headers []string) []string {
	if len(headers) == 0 {
		return nil
	}
	note := "ignored columns: " + strings.Join(headers[:min(len(headers), maxNamedColumns)], ", ")
	if len(headers) > maxNamedColumns {
		note += fmt.Sprintf(" and %d more", len(headers)-maxNamedColumns)
	}
	return []string{note}
}
