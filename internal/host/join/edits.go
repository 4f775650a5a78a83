// SPDX-License-Identifier: Apache-2.0

package join

import (
	"path/filepath"
	"slices"

	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/shared/joindoc"
	"funlab.casa/omen/internal/shared/program"
	"funlab.casa/omen/internal/shared/settings"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/tomledit"
)

// A tableEdit describes a change to one table of agent.toml. Edits never set a certificate's common
// name or SANs, because those come from the host's PKI roles.
type tableEdit struct {
	name string
	// idKey is the key that identifies an element in an array of tables. It is "" for a plain
	// table.
	idKey    string
	idValues []string // values of idKey that select the table to edit
	keys     []keyEdit
	remove   bool // whether to delete the whole table
}

// A keyEdit sets one key of a table. The value "" removes the key.
type keyEdit struct {
	name  string
	value any
}

// apply makes the edit in d. It never changes an existing "name" key, so a certificate keeps the name
// that the operator chose.
func (e tableEdit) apply(d *tomledit.Document, applied settings.Record) {
	table, path := d.Root(), []string{e.name}
	if e.idKey != "" {
		element, exists := e.findElement(d)
		switch {
		case e.remove && exists:
			settings.RemoveElement(applied, e.name, element)
			return
		case e.remove:
			return
		case !exists:
			element = d.Append(e.name)
		}
		table, path = element, nil
	}
	for _, k := range e.keys {
		switch key := append(slices.Clip(path), k.name); {
		case k.value == "":
			table.Delete(key)
		case k.name != "name" || table.Get(key...) == nil:
			table.Set(key, k.value)
		}
	}
}

func (e tableEdit) findElement(d *tomledit.Document) (tomledit.Table, bool) {
	for _, element := range d.Elements(e.name) {
		if id, _ := element.Get(e.idKey).(string); slices.Contains(e.idValues, id) {
			return element, true
		}
	}
	return tomledit.Table{}, false
}

// applyEdits returns the text of agent.toml after the edits. If they change no value, that is text itself.
func applyEdits(text string, edits ...tableEdit) (string, error) {
	d, err := tomledit.Parse(text)
	if err != nil {
		return "", err
	}
	for _, edit := range edits {
		edit.apply(d, nil)
	}
	return d.String(), nil
}

// Names of the CA files in the join directory that agent.toml refers to.
const (
	serverCAName    = "openbao-ca.pem"
	pkiRootName     = "root.pem"
	clientsRootName = "keylime-clients-root.pem"
)

// documentEdits returns the edits that configure this host for the fleet in the join document d,
// with certificates for the given programs. The CA file paths in the edits point into joinDir.
func documentEdits(d *joindoc.Document, programs []string, joinDir string) ([]tableEdit, error) {
	edits := []tableEdit{
		{name: "openbao", keys: []keyEdit{
			{"addresses", joindoc.DedupAddresses(d.Addresses)}, {"tls_server_name", d.TLSServerName}, {"ca_file", filepath.Join(joinDir, serverCAName)},
			{"namespace", d.Namespace}, {"auth_path", d.AuthPath}, {"role", d.Role},
		}},
		{name: "pki", keys: []keyEdit{{"path", d.PKI.Path}, {"anchor", filepath.Join(joinDir, pkiRootName)}}},
	}
	clientsRootPath := filepath.Join(joinDir, clientsRootName)
	if i := slices.IndexFunc(programs, isKeylime); i >= 0 {
		if d.KeylimeClients == nil {
			return nil, errhint.Errorf(`create the CA with "omen init --keylime" on the operator's machine, and then get a new join command from "omen join-command"`,
				"%s: this fleet has no CA for Keylime's clients", programs[i])
		}
		edits = append(edits, tableEdit{name: "keylime", keys: []keyEdit{{"client_ca", clientsRootPath}}})
	}
	for _, c := range certificatesOf(programs...) {
		edit := certificateEdit(c)
		if c.Keylime && c.Usage == program.UsageClient {
			edit.keys = append(edit.keys, keyEdit{"path", d.KeylimeClients.Path}, keyEdit{"anchor", clientsRootPath})
		}
		edits = append(edits, edit)
	}
	return edits, nil
}

func certificateEdit(c program.Certificate) tableEdit {
	return tableEdit{name: "certificate", idKey: "profile", idValues: []string{c.Profile}, keys: []keyEdit{{"name", c.Name}, {"profile", c.Profile}}}
}

// extraEdits returns the edits for the join arguments that are not programs, such as "trust",
// "quarantine" and "secret:NAME".
func extraEdits(extras []program.Extra) (edits []tableEdit) {
	for _, extra := range extras {
		edit := tableEdit{name: "certificate", idKey: "profile", idValues: trustProfiles, keys: []keyEdit{{"name", program.Trust}, {"profile", extra.Kind}}, remove: extra.Negated}
		switch {
		case extra.Kind == program.SecretPrefix:
			edit.name = "secret"
			edit.idKey = "name"
			edit.idValues = []string{extra.Name}
			edit.keys = []keyEdit{{"name", extra.Name}}
		case extra.Kind == program.PushAgent:
			edit.idValues = []string{extra.Kind}
			edit.keys = []keyEdit{{"name", program.PushAgentName}, {"profile", extra.Kind}}
		case extra.Kind == program.KeylimeSettingPrefix:
			edit = tableEdit{name: "keylime", keys: []keyEdit{{extra.Name, extra.Value}}}
		case extra.Kind == program.Quarantine && extra.Negated:
			edit = tableEdit{name: "keylime", keys: []keyEdit{{"quarantine", ""}}}
		case extra.Kind == program.Quarantine:
			edit = tableEdit{name: "keylime", keys: []keyEdit{{"quarantine", true}}}
		}
		edits = append(edits, edit)
	}
	return edits
}

// trustProfiles lists the profiles for the system trust store. They have the same names as the join
// arguments that select them.
var trustProfiles = []string{program.Trust, program.TrustAnyName}

// clientPathEdits returns an edit that sets keylime.client_path, if the host runs Keylime and the
// fleet uses a non-default mount for Keylime's clients.
func clientPathEdits(d *joindoc.Document, programs []string) []tableEdit {
	if d.KeylimeClients == nil || d.KeylimeClients.Path == config.DefaultClientPath || !slices.ContainsFunc(programs, isKeylime) {
		return nil
	}
	return []tableEdit{{name: "keylime", keys: []keyEdit{{"client_path", d.KeylimeClients.Path}}}}
}

// documentCAFiles returns the contents of the CA files that d defines, keyed by file name.
func documentCAFiles(d *joindoc.Document) map[string]string {
	files := map[string]string{serverCAName: d.ServerCA, pkiRootName: d.PKI.Root}
	if d.KeylimeClients != nil {
		files[clientsRootName] = d.KeylimeClients.Root
	}
	return files
}
