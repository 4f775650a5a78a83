// SPDX-License-Identifier: Apache-2.0

package trust

import (
	"cmp"
	"crypto/x509"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"funlab.casa/omen/internal/host/statedir"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/util/safefs"
	"funlab.casa/omen/internal/util/x509util"
	"funlab.casa/omen/issuer"
)

// A rootFile is a file of pinned roots, together with the PKI mounts that may announce new roots for it.
type rootFile struct {
	path     string
	mounts   []string
	isBundle bool // whether the file may also contain intermediates
}

// rootFiles returns the files from the anchor, client_ca and server_ca settings, without
// duplicates.
func rootFiles(c *config.Config) (files []rootFile) {
	add := func(path string, bundle bool, mounts ...string) {
		i := slices.IndexFunc(files, func(f rootFile) bool { return f.path == path })
		if i < 0 {
			i = len(files)
			files = append(files, rootFile{path: path, isBundle: bundle})
		}
		for _, mount := range mounts {
			if !slices.Contains(files[i].mounts, mount) {
				files[i].mounts = append(files[i].mounts, mount)
			}
		}
	}
	keylimeMounts := map[string][]string{} // PKI mounts, keyed by certificate usage
	for _, cert := range c.Certificates {
		add(cert.Anchor, false, cmp.Or(cert.Path, c.PKI.Path))
		if cert.Profile != config.General {
			keylimeMounts[cert.Usage()] = append(keylimeMounts[cert.Usage()], cert.Path)
		}
	}
	add(c.PKI.Anchor, false, c.PKI.Path)
	if len(keylimeMounts[config.UsageClient]) == 0 {
		keylimeMounts[config.UsageClient] = []string{c.Keylime.ClientPath}
	}
	add(c.Keylime.ClientCA, false, append(keylimeMounts[config.UsageClient], c.PKI.Path)...) // clients may share the servers' CA
	add(c.Keylime.ServerCA, true, append(keylimeMounts[config.UsageServer], c.PKI.Path)...)
	return slices.DeleteFunc(files, func(f rootFile) bool { return f.path == "" })
}

// appendNewCAs appends the new root of a rotation to cas. If f is a bundle, it also appends the new
// root's intermediates. It preserves the existing order, because some programs read only the first
// root.
func (f rootFile) appendNewCAs(cas []*x509.Certificate, r *rotation) []*x509.Certificate {
	added := []*x509.Certificate{r.New.Certificate}
	for _, ca := range r.Intermediates {
		if f.isBundle && !r.dependsOnOldRoot(ca.Certificate) {
			added = append(added, ca.Certificate)
		}
	}
	return append(cas, x509util.Subtract(added, cas)...)
}

func (f rootFile) parse(data []byte) ([]*x509.Certificate, error) {
	if f.isBundle {
		return parseBundle(data)
	}
	return issuer.ParseAnchors(data)
}

// systemStoreDirs are the directories of the system trust store. A rotation never writes to them,
// because only the trust profile may add a root to that store.
var systemStoreDirs = []string{
	"/etc/ssl/certs/", "/etc/pki/ca-trust/", "/etc/pki/trust/", "/usr/share/pki/", "/usr/share/ca-certificates/", "/usr/local/share/ca-certificates/",
}

// write stores the certificates in after as the new content of the file, preserving its owner and
// mode. It does nothing if they equal the old content, before.
func (f rootFile) write(before, after []*x509.Certificate) error {
	data := issuer.EncodeCertificates(after)
	_, parseErr := f.parse(data)
	switch {
	case slices.EqualFunc(before, after, (*x509.Certificate).Equal):
		return nil
	case parseErr != nil:
		return errors.New("it would have too many certificates, so remove those that are not in use")
	case slices.ContainsFunc(systemStoreDirs, func(dir string) bool { return strings.HasPrefix(f.path, dir) }):
		return errors.New("it is part of the system trust store")
	}
	info, err := os.Stat(f.path)
	if err != nil {
		return err
	}
	if err := RetireRoots(filepath.Dir(f.path), rootsAmong(x509util.Subtract(before, after))); err != nil {
		return err
	}
	stat := info.Sys().(*syscall.Stat_t)
	return statedir.ReplaceDurably(f.path, safefs.File{Mode: uint32(info.Mode().Perm()), UID: int(stat.Uid), GID: int(stat.Gid), Content: data})
}
