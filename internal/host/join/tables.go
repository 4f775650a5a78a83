// SPDX-License-Identifier: Apache-2.0

package join

import (
	"path/filepath"
	"slices"

	"funlab.casa/omen/internal/host/config"
	"funlab.casa/omen/internal/shared/joindoc"
	"funlab.casa/omen/internal/shared/program"
	"funlab.casa/omen/internal/util/errhint"
)

// A table is what join sets in one table of agent.toml. The names of certificates are not among
// its keys: they are in the host's PKI roles.
type table struct {
	name  string
	by    string   // the key that tells one [[table]] from the others; "" for a [table]
	among []string // its values in this one
	keys  []key
	gone  bool // the table is removed
}

// A key with the value "" is removed.
type key struct {
	name  string
	value any
}

// Files that agent.toml names, in the folder that join makes beside it.
const (
	serverCA    = "openbao-ca.pem"
	pkiRoot     = "root.pem"
	clientsRoot = "keylime-clients-root.pem"
)

// tablesOf returns what a document means for a host with these programs. The CAs are in folder.
func tablesOf(d *joindoc.Document, words []string, folder string) ([]table, error) {
	tables := []table{
		{name: "openbao", keys: []key{
			{"addresses", joindoc.Distinct(d.Addresses)}, {"tls_server_name", d.TLSServerName}, {"ca_file", filepath.Join(folder, serverCA)},
			{"namespace", d.Namespace}, {"auth_path", d.AuthPath}, {"role", d.Role},
		}},
		{name: "pki", keys: []key{{"path", d.PKI.Path}, {"anchor", filepath.Join(folder, pkiRoot)}}},
	}
	clients := filepath.Join(folder, clientsRoot)
	if at := slices.IndexFunc(words, isKeylime); at >= 0 {
		if d.KeylimeClients == nil {
			return nil, errhint.Errorf("ask the operator to create it with omen init --keylime, then use the new line of omen join-line",
				"%s: this fleet has no CA for Keylime's clients", words[at])
		}
		tables = append(tables, table{name: "keylime", keys: []key{{"client_ca", clients}}})
	}
	for _, c := range certificatesOf(words...) {
		t := certificateTable(c)
		if c.Keylime && c.Usage == program.Client {
			t.keys = append(t.keys, key{"path", d.KeylimeClients.Path}, key{"anchor", clients})
		}
		tables = append(tables, t)
	}
	return tables, nil
}

func certificateTable(c program.Certificate) table {
	return table{name: "certificate", by: "profile", among: []string{c.Profile}, keys: []key{{"name", c.Name}, {"profile", c.Profile}}}
}

// extraTables returns what the words that are no programs mean.
func extraTables(extras []program.Extra) (tables []table) {
	for _, e := range extras {
		t := table{name: "certificate", by: "profile", among: trustProfiles, keys: []key{{"name", program.Trust}, {"profile", e.Kind}}, gone: e.Off}
		switch {
		case e.Kind == program.Secret:
			t.name, t.by, t.among, t.keys = "secret", "name", []string{e.Name}, []key{{"name", e.Name}}
		case e.Kind == program.PushAgent:
			t.among, t.keys = []string{e.Kind}, []key{{"name", program.PushAgentName}, {"profile", e.Kind}}
		case e.Kind == program.KeylimeSetting:
			t = table{name: "keylime", keys: []key{{e.Name, e.Value}}}
		case e.Kind == program.Quarantine && e.Off:
			t = table{name: "keylime", keys: []key{{"quarantine", ""}}}
		case e.Kind == program.Quarantine:
			t = table{name: "keylime", keys: []key{{"quarantine", true}}}
		}
		tables = append(tables, t)
	}
	return tables
}

// trustProfiles are called like their words.
var trustProfiles = []string{program.Trust, program.TrustAnyName}

// clientPath names the mount of Keylime's clients, unless it is the usual one.
func clientPath(d *joindoc.Document, words []string) []table {
	if d.KeylimeClients == nil || d.KeylimeClients.Path == config.DefaultClientPath || !slices.ContainsFunc(words, isKeylime) {
		return nil
	}
	return []table{{name: "keylime", keys: []key{{"client_path", d.KeylimeClients.Path}}}}
}

// authorities returns the files of the CAs, by name.
func authorities(d *joindoc.Document) map[string]string {
	files := map[string]string{serverCA: d.ServerCA, pkiRoot: d.PKI.Root}
	if d.KeylimeClients != nil {
		files[clientsRoot] = d.KeylimeClients.Root
	}
	return files
}
