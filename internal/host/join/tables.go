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

// A tableEdit is what join sets in one table of agent.toml. The names of certificates are not among
// its keys: they are in the host's PKI roles.
type tableEdit struct {
	name     string
	idKey    string   // the key that tells one [[table]] from the others; "" for a [table]
	idValues []string // its values in this one
	keys     []keyEdit
	remove   bool // the table is removed
}

// A keyEdit with the value "" is removed.
type keyEdit struct {
	name  string
	value any
}

// Files that agent.toml names, in the folder that join makes beside it.
const (
	serverCAName    = "openbao-ca.pem"
	pkiRootName     = "root.pem"
	clientsRootName = "keylime-clients-root.pem"
)

// documentEdits returns what a document means for a host with these programs. The CAs are in folder.
func documentEdits(d *joindoc.Document, programs []string, joinDir string) ([]tableEdit, error) {
	edits := []tableEdit{
		{name: "openbao", keys: []keyEdit{
			{"addresses", joindoc.Distinct(d.Addresses)}, {"tls_server_name", d.TLSServerName}, {"ca_file", filepath.Join(joinDir, serverCAName)},
			{"namespace", d.Namespace}, {"auth_path", d.AuthPath}, {"role", d.Role},
		}},
		{name: "pki", keys: []keyEdit{{"path", d.PKI.Path}, {"anchor", filepath.Join(joinDir, pkiRootName)}}},
	}
	clientsRootPath := filepath.Join(joinDir, clientsRootName)
	if i := slices.IndexFunc(programs, isKeylime); i >= 0 {
		if d.KeylimeClients == nil {
			return nil, errhint.Errorf("ask the operator to create it with omen init --keylime, then use the new line of omen join-line",
				"%s: this fleet has no CA for Keylime's clients", programs[i])
		}
		edits = append(edits, tableEdit{name: "keylime", keys: []keyEdit{{"client_ca", clientsRootPath}}})
	}
	for _, c := range certificatesOf(programs...) {
		edit := certificateEdit(c)
		if c.Keylime && c.Usage == program.Client {
			edit.keys = append(edit.keys, keyEdit{"path", d.KeylimeClients.Path}, keyEdit{"anchor", clientsRootPath})
		}
		edits = append(edits, edit)
	}
	return edits, nil
}

func certificateEdit(c program.Certificate) tableEdit {
	return tableEdit{name: "certificate", idKey: "profile", idValues: []string{c.Profile}, keys: []keyEdit{{"name", c.Name}, {"profile", c.Profile}}}
}

// extraEdits returns what the words that are no programs mean.
func extraEdits(extras []program.Extra) (edits []tableEdit) {
	for _, extra := range extras {
		edit := tableEdit{name: "certificate", idKey: "profile", idValues: trustProfiles, keys: []keyEdit{{"name", program.Trust}, {"profile", extra.Kind}}, remove: extra.Off}
		switch {
		case extra.Kind == program.Secret:
			edit.name, edit.idKey, edit.idValues, edit.keys = "secret", "name", []string{extra.Name}, []keyEdit{{"name", extra.Name}}
		case extra.Kind == program.PushAgent:
			edit.idValues, edit.keys = []string{extra.Kind}, []keyEdit{{"name", program.PushAgentName}, {"profile", extra.Kind}}
		case extra.Kind == program.KeylimeSetting:
			edit = tableEdit{name: "keylime", keys: []keyEdit{{extra.Name, extra.Value}}}
		case extra.Kind == program.Quarantine && extra.Off:
			edit = tableEdit{name: "keylime", keys: []keyEdit{{"quarantine", ""}}}
		case extra.Kind == program.Quarantine:
			edit = tableEdit{name: "keylime", keys: []keyEdit{{"quarantine", true}}}
		}
		edits = append(edits, edit)
	}
	return edits
}

// trustProfiles are called like their words.
var trustProfiles = []string{program.Trust, program.TrustAnyName}

// clientPathEdits names the mount of Keylime's clients, unless it is the usual one.
func clientPathEdits(d *joindoc.Document, programs []string) []tableEdit {
	if d.KeylimeClients == nil || d.KeylimeClients.Path == config.DefaultClientPath || !slices.ContainsFunc(programs, isKeylime) {
		return nil
	}
	return []tableEdit{{name: "keylime", keys: []keyEdit{{"client_path", d.KeylimeClients.Path}}}}
}

// documentCAFiles returns the files of the CAs, by name.
func documentCAFiles(d *joindoc.Document) map[string]string {
	files := map[string]string{serverCAName: d.ServerCA, pkiRootName: d.PKI.Root}
	if d.KeylimeClients != nil {
		files[clientsRootName] = d.KeylimeClients.Root
	}
	return files
}
