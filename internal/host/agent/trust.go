// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"cmp"
	"context"
	"crypto/x509"
	"errors"
	"maps"
	"path/filepath"
	"slices"

	"funlab.casa/omen/install"
	"funlab.casa/omen/install/keypair"
	"funlab.casa/omen/internal/host/bao"
	"funlab.casa/omen/internal/host/config"
	"funlab.casa/omen/internal/host/statedir"
	"funlab.casa/omen/issuer"
)

// What the files of trusted CAs may hold.
const (
	rootsHint   = " is one self-signed root certificate as PEM (up to 4 while a CA is replaced), and no intermediate"
	serversHint = "server_ca is one to four self-signed root certificates as PEM, and intermediates below them"
)

// trust has the CAs in the files that the configuration names.
type trust struct {
	roots            map[string][]*x509.Certificate // by anchor file
	clients, servers []*x509.Certificate            // the roots of Keylime's clients and servers
	beside           []*x509.Certificate            // the roots of client_ca and server_ca
	successions      []*succession
}

// readTrust reads the files again: they change under a running agent while a CA is replaced. After
// an error the previous CAs stay.
func (a *Agent) readTrust() error {
	var t trust
	var clientCA, serverCA []*x509.Certificate
	if err := each(a.config.Certificates, t.add); err != nil {
		return err
	}
	if err := a.addStoreAnchor(&t); err != nil {
		return err
	}
	if err := load(&clientCA, a.config.Keylime.ClientCA, issuer.ParseAnchors, "client_ca"+rootsHint); err != nil {
		return err
	}
	if err := load(&serverCA, a.config.Keylime.ServerCA, parseBundle, serversHint); err != nil {
		return err
	}
	t.clients = append(t.clients, clientCA...)
	if err := each(a.config.Certificates, t.checkBoth); err != nil {
		return err
	}
	t.beside, t.successions = slices.Concat(clientCA, rootsAmong(serverCA)), a.successions()
	for _, s := range t.successions { // Keylime's Rust agent does not send its intermediate
		serverCA = append(serverCA, s.intermediates(t.servers)...)
	}
	a.trust = t
	a.install.Trust = install.Trust{Clients: issuer.EncodeCertificates(clientCA), Servers: issuer.EncodeCertificates(serverCA)}
	return nil
}

// add reads the anchor of a certificate.
func (t *trust) add(c config.Certificate) (err error) {
	roots, known := t.roots[c.Anchor]
	if !known {
		err = load(&roots, c.Anchor, issuer.ParseAnchors, "the anchor"+rootsHint)
		put(&t.roots, c.Anchor, roots)
	}
	switch {
	case c.Profile == config.General: // Keylime does not use it
	case c.Usage() == config.Client:
		t.clients = append(t.clients, roots...)
	case c.Usage() == config.Server:
		t.servers = append(t.servers, roots...)
	}
	return err
}

// addStoreAnchor reads pki.anchor for the system's store.
func (a *Agent) addStoreAnchor(t *trust) error {
	if !a.usesStore() {
		return nil
	}
	return t.add(config.Certificate{Profile: config.General, Anchor: a.config.PKI.Anchor})
}

func parseBundle(text []byte) ([]*x509.Certificate, error) {
	roots, intermediates, err := issuer.ParseBundle(text)
	return slices.Concat(intermediates, roots), err
}

// admits reports that Keylime verifies clients by one of these roots. If clients have no root of
// their own, it uses the servers'.
func (t *trust) admits(roots []*x509.Certificate) bool {
	admitted := t.clients
	if len(admitted) == 0 {
		admitted = t.servers
	}
	return slices.ContainsFunc(roots, func(root *x509.Certificate) bool { return slices.ContainsFunc(admitted, root.Equal) })
}

// checkBoth refuses a certificate by which a server's key would be an administrator of Keylime.
func (t *trust) checkBoth(c config.Certificate) error {
	if c.Usage() == config.Both && t.admits(t.roots[c.Anchor]) {
		return &config.Error{File: "certificate " + c.Name, Err: errors.New(`usage = "both": Keylime takes clients of this CA for administrators`),
			Hint: `set usage = "server"; or give Keylime's clients a CA of their own (client_ca in [keylime])`}
	}
	return nil
}

// SharesCA reports that Keylime verifies clients by a root of its server certificates.
func (a *Agent) SharesCA() bool { return a.trust.admits(a.trust.servers) }

// Roots returns the roots in an anchor file, as they were read last.
func (a *Agent) Roots(file string) []*x509.Certificate { return a.trust.roots[file] }

func rootsAmong(cas []*x509.Certificate) []*x509.Certificate {
	return slices.DeleteFunc(slices.Clone(cas), func(ca *x509.Certificate) bool { return !keypair.IsRoot(ca) })
}

// A rootFile is a file of pinned roots, with the PKI mounts that may announce their successors.
type rootFile struct {
	path   string
	mounts []string
	bundle bool // it may have intermediates too
}

// rootFiles returns the files of anchor, client_ca and server_ca, each once.
func (a *Agent) rootFiles() (files []rootFile) {
	add := func(path string, bundle bool, mounts ...string) {
		at := slices.IndexFunc(files, func(f rootFile) bool { return f.path == path })
		if at < 0 {
			at, files = len(files), append(files, rootFile{path: path, bundle: bundle})
		}
		for _, mount := range mounts {
			files[at].mounts = appendNew(files[at].mounts, mount)
		}
	}
	c, ofKeylime := a.config, map[string][]string{}
	for _, one := range c.Certificates {
		add(one.Anchor, false, cmp.Or(one.Path, c.PKI.Path))
		if one.Profile != config.General {
			ofKeylime[one.Usage()] = append(ofKeylime[one.Usage()], one.Path)
		}
	}
	add(c.PKI.Anchor, false, c.PKI.Path)
	if len(ofKeylime[config.Client]) == 0 {
		ofKeylime[config.Client] = []string{c.Keylime.ClientPath}
	}
	add(c.Keylime.ClientCA, false, append(ofKeylime[config.Client], c.PKI.Path)...) // clients may share the servers' CA
	add(c.Keylime.ServerCA, true, append(ofKeylime[config.Server], c.PKI.Path)...)
	return slices.DeleteFunc(files, func(f rootFile) bool { return f.path == "" })
}

// successionsName is a file in the state folder. It is JSON, but that ending is for files of earlier releases.
const successionsName = "successions"

// successions returns the recorded successions of the configured files, or none if the record
// cannot be read. Code that rewrites the record must use readSuccessions.
func (a *Agent) successions() []*succession {
	all, err := a.readSuccessions()
	if err != nil {
		a.log.Debug("cannot read which CAs are being replaced", "error", err)
	}
	return all
}

// readSuccessions returns the recorded successions of the configured files. A corrupt record counts
// as empty: it is rebuilt while the successor is announced, and after that the old root stays. An
// I/O error is returned, because the record may still be intact.
func (a *Agent) readSuccessions() ([]*succession, error) {
	var all []*succession
	err := statedir.ReadJSON(filepath.Join(a.tpm.StateDir, successionsName), &all)
	if statedir.IsUnreadable(err) {
		return nil, err
	}
	if err != nil {
		a.log.Debug("the record of CA replacements is corrupt", "error", err)
	}
	return slices.DeleteFunc(all, func(s *succession) bool {
		return !s.complete() || !slices.ContainsFunc(a.rootFiles(), func(f rootFile) bool { return f.path == s.File })
	}), nil
}

// chains are the CAs that PKI mounts show, the issuer first. A mount that is not there has none, and
// one that has not answered has no entry.
type chains map[string][]*x509.Certificate

func (c chains) announce() bool {
	return slices.ContainsFunc(slices.Collect(maps.Values(c)), issuer.Announces)
}

// askChains adds the chains that are wanted and missing. A failure only delays a succession. A
// missing mount counts as empty only if this host gets no certificate from it. Otherwise it may
// have been moved, and may still need the old root when it is back.
func (a *Agent) askChains(ctx context.Context, seen chains, wanted func(mount string) bool) {
	var asked []string
	for _, file := range a.rootFiles() {
		for _, mount := range file.mounts {
			if _, known := seen[mount]; known || a.bao == nil || !wanted(mount) || slices.Contains(asked, mount) {
				continue
			}
			asked = append(asked, mount)
			chain, err := a.bao.CAChain(ctx, mount)
			if err == nil || bao.NoMount(err) && !slices.Contains(a.config.Mounts(), mount) {
				seen[mount] = chain
			} else {
				a.log.Debug("cannot read a CA chain", "mount", mount, "error", err)
			}
		}
	}
}

// follow has the files of roots follow the chains of the replies, so that this renewal installs a
// successor. Other mounts are asked if no certificate comes from them, or while a CA is replaced.
func (r *renewal) follow(ctx context.Context, seen chains) error {
	a := r.agent
	ctx, cancel := context.WithTimeout(ctx, publishedTimeout)
	defer cancel()
	replacing := func() bool { return len(a.trust.successions) > 0 || seen.announce() }
	a.askChains(ctx, seen, func(mount string) bool { return replacing() || a.onlyAnnounces(mount) })
	if !replacing() {
		return nil
	}
	if err := a.follow(seen); err != nil {
		a.log.Warn("cannot follow the replacement of a CA", "error", err)
	}
	err := a.readTrust()
	r.sets = a.sets()
	return err
}

// onlyAnnounces reports that installed roots come from a mount, and no certificate does.
func (a *Agent) onlyAnnounces(mount string) bool {
	c := a.config
	rootOnly := c.SystemTrust() != "" || slices.ContainsFunc(c.Certificates, func(one config.Certificate) bool { return one.Usage() == config.Root })
	return !slices.Contains(c.Mounts(), mount) && (mount != c.PKI.Path || rootOnly || c.Keylime.ServerCA != "")
}

// storeRecordName is a file in the state folder, as successionsName is.
const storeRecordName = "system-store"

// usesStore reports that this host adds roots to the system's trust store, or has yet to remove them.
func (a *Agent) usesStore() bool {
	return statedir.MayExist(filepath.Join(a.tpm.StateDir, storeRecordName)) || a.config.SystemTrust() != ""
}

// renewStore follows a renewal, and cannot stop it. A command gets the error. The daemon has an
// alarm for it, since a failure would have it renew again.
func (a *Agent) renewStore(ctx context.Context) error {
	if !a.usesStore() {
		return nil
	}
	if err := a.keepStore(ctx); !a.Lasting {
		return err
	}
	return nil
}
