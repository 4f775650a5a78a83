// SPDX-License-Identifier: Apache-2.0

package join

import (
	"path/filepath"
	"slices"

	"funlab.casa/omen/internal/host/trust"
	"funlab.casa/omen/internal/shared/joindoc"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/pemutil"
	"funlab.casa/omen/internal/util/safefs"
	"funlab.casa/omen/internal/util/x509util"
)

// replaceDamagedDocument lets the offered document stand in for a saved document that cannot be parsed. It
// writes nothing. The join then sees no change of the document, so it keeps the host's CA files, and trusts no
// root that the host lacks.
func (j *Join) replaceDamagedDocument(h *hostState, offered *joindoc.Document, raw []byte) error {
	if h.stage != stageJoined {
		return nil
	}
	_, damage := joindoc.Parse(h.document)
	if damage == nil {
		return nil
	}
	path := filepath.Join(h.dir.joinDirPath(), documentName)
	h.document = raw
	if !h.configMatchesDocument() || !h.hasCAFilesFor(offered) {
		return errhint.Errorf(`restore that file from a backup, or first run the join command with the hash that this host last joined with. `+
			`On the operator's machine, "bao list auth/tpm/join-document" lists the hashes`,
			"%s is damaged (%w), and the host's settings or CA files do not match the new join document", path, damage)
	}
	j.Log.Warn("replacing the damaged join document", "path", path, "cause", damage)
	return nil
}

// hasCAFilesFor reports whether the host trusts the listener CAs of d, and needs no root from d that it may
// have retired. Only the root of Keylime's clients may be new, because a fleet can gain it after the join.
func (h *hostState) hasCAFilesFor(d *joindoc.Document) bool {
	read := func(name string) []string {
		text, _ := safefs.ReadFile(filepath.Join(h.dir.joinDirPath(), name), maxFileSize) // an unreadable file has no CAs
		cas, _ := pemutil.ParseCertificates(text)
		return x509util.Fingerprints(cas)
	}
	if !slices.Equal(read(serverCAName), x509util.Fingerprints(d.ServerCAs())) || len(read(pkiRootName)) == 0 {
		return false
	}
	if d.KeylimeClients == nil || len(read(clientsRootName)) > 0 {
		return true
	}
	retired, err := trust.RetiredRoots(h.dir.joinDirPath())
	return err == nil && !slices.ContainsFunc(x509util.Fingerprints(d.KeylimeClients.Roots()), func(root string) bool { return slices.Contains(retired, root) })
}
