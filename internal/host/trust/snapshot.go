// SPDX-License-Identifier: Apache-2.0

package trust

import (
	"crypto/x509"
	"errors"
	"slices"
	"time"

	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/util/safefs"
	"funlab.casa/omen/issuer"
)

// maxFileSize is the size limit of a CA file, in bytes.
const maxFileSize = 64 << 10

// Hints that describe the expected content of the CA files.
const (
	rootsHint   = " must be a PEM file with one self-signed root certificate (up to 4 during a CA rotation) and no intermediates"
	serversHint = "server_ca must be a PEM file with 1 to 4 self-signed root certificates, and optionally their intermediates"
)

// A Snapshot holds the content of the configured CA files at one point in time. The zero value
// trusts no CA.
type Snapshot struct {
	anchors     map[string][]*x509.Certificate // roots, keyed by the path of their anchor file
	clientRoots []*x509.Certificate            // roots of Keylime's clients, including client_ca
	serverRoots []*x509.Certificate            // roots of Keylime's server certificates
	clientCA    []*x509.Certificate            // content of client_ca
	serverCA    []*x509.Certificate            // content of server_ca, or its default on a tenant-only host
	rotations   []*rotation
}

// Load reads the configured CA files and the recorded rotations. If withPKIAnchor is set, it reads
// the anchor in [pki] even if no certificate uses that anchor. Its errors are of type
// *config.Error.
func (t *Tracker) Load(withPKIAnchor bool) (Snapshot, error) {
	c := t.Config
	s := Snapshot{anchors: map[string][]*x509.Certificate{}}
	for _, cert := range c.Certificates {
		if err := s.addAnchor(cert); err != nil {
			return Snapshot{}, err
		}
	}
	if withPKIAnchor || isTenantOnly(c) {
		if err := s.addAnchor(config.Certificate{Profile: config.General, Anchor: c.PKI.Anchor}); err != nil {
			return Snapshot{}, err
		}
	}
	var err error
	if s.clientCA, err = readCAs(c.Keylime.ClientCA, issuer.ParseAnchors, "client_ca"+rootsHint); err != nil {
		return Snapshot{}, err
	}
	if s.serverCA, err = readCAs(c.Keylime.ServerCA, parseBundle, serversHint); err != nil {
		return Snapshot{}, err
	}
	if isTenantOnly(c) {
		s.serverRoots = s.anchors[c.PKI.Anchor]
		s.serverCA = slices.Clone(s.serverRoots)
		s.addServerIntermediates(t.cachedServerChain())
	}
	s.clientRoots = append(s.clientRoots, s.clientCA...)
	for _, cert := range c.Certificates {
		if err := s.checkDualUse(cert); err != nil {
			return Snapshot{}, err
		}
	}
	s.rotations = t.rotations()
	return s, nil
}

// addAnchor reads the anchor file of a certificate, unless s already contains that file.
func (s *Snapshot) addAnchor(c config.Certificate) (err error) {
	roots, loaded := s.anchors[c.Anchor]
	if !loaded {
		roots, err = readCAs(c.Anchor, issuer.ParseAnchors, "the anchor"+rootsHint)
		s.anchors[c.Anchor] = roots
	}
	switch {
	case c.Profile == config.General: // not a Keylime certificate
	case c.Usage() == config.UsageClient:
		s.clientRoots = append(s.clientRoots, roots...)
	case c.Usage() == config.UsageServer:
		s.serverRoots = append(s.serverRoots, roots...)
	}
	return err
}

// readCAs reads and parses a CA file. It returns no certificates if path is empty.
func readCAs(path string, parse func([]byte) ([]*x509.Certificate, error), hint string) (cas []*x509.Certificate, err error) {
	if path == "" {
		return nil, nil
	}
	data, err := safefs.ReadFile(path, maxFileSize)
	if err == nil {
		cas, err = parse(data)
	}
	if invalid, ok := errors.AsType[*issuer.VerificationError](err); ok {
		// Keep only the detail, because the full message refers to a response from OpenBao.
		err = errors.New(invalid.Detail)
	}
	if err != nil {
		return nil, &config.Error{File: path, Err: err, Hint: hint}
	}
	return cas, nil
}

func parseBundle(data []byte) ([]*x509.Certificate, error) {
	roots, intermediates, err := issuer.ParseBundle(data)
	return slices.Concat(intermediates, roots), err
}

// keylimeAcceptsClientsFrom reports whether Keylime accepts client certificates from any of the given
// roots. If no client root is configured, Keylime uses the server roots.
func (s *Snapshot) keylimeAcceptsClientsFrom(roots []*x509.Certificate) bool {
	trusted := s.clientRoots
	if len(trusted) == 0 {
		trusted = s.serverRoots
	}
	return slices.ContainsFunc(roots, func(root *x509.Certificate) bool { return slices.ContainsFunc(trusted, root.Equal) })
}

// checkDualUse rejects a certificate with usage = "both" if Keylime would accept it as a client
// certificate. Any holder of that server's key would otherwise be a Keylime administrator.
func (s *Snapshot) checkDualUse(c config.Certificate) error {
	if c.Usage() == config.UsageBoth && s.keylimeAcceptsClientsFrom(s.anchors[c.Anchor]) {
		return &config.Error{File: "certificate " + c.Name, Err: errors.New(`usage = "both" is not allowed, because Keylime treats every client certificate from this CA as an administrator`),
			Hint: `set usage = "server", or use a separate CA for Keylime's clients (client_ca in [keylime])`}
	}
	return nil
}

// SharesCA reports whether Keylime uses the same root CA for its client and server certificates.
func (s *Snapshot) SharesCA() bool { return s.keylimeAcceptsClientsFrom(s.serverRoots) }

// Roots returns the roots in an anchor file.
func (s *Snapshot) Roots(anchorFile string) []*x509.Certificate { return s.anchors[anchorFile] }

// ClientRoots returns the roots that are configured for Keylime's clients.
func (s *Snapshot) ClientRoots() []*x509.Certificate { return s.clientRoots }

// KeylimeRoots returns the roots in client_ca and server_ca.
func (s *Snapshot) KeylimeRoots() []*x509.Certificate {
	return slices.Concat(s.clientCA, rootsAmong(s.serverCA))
}

// KeylimeBundles returns the PEM bundles to install for client_ca and server_ca. During a rotation,
// the server bundle includes the intermediates of both roots, because Keylime's Rust agent does not
// send its intermediate.
func (s *Snapshot) KeylimeBundles() (clients, servers []byte) {
	serverCAs := slices.Clone(s.serverCA)
	for _, r := range s.rotations {
		serverCAs = append(serverCAs, r.activeIntermediates(s.serverRoots)...)
	}
	return issuer.EncodeCertificates(s.clientCA), issuer.EncodeCertificates(serverCAs)
}

// Rotating reports whether a CA rotation is in progress or has just finished.
func (s *Snapshot) Rotating() bool { return len(s.rotations) > 0 }

// CrossCertificate returns the certificate that links an issued chain to the old root of anchorFile,
// for clients that do not trust the new root yet. It returns nil if no such link is needed.
func (s *Snapshot) CrossCertificate(anchorFile string, issued *issuer.Issued, now time.Time) *x509.Certificate {
	for _, r := range s.rotations {
		if r.File == anchorFile && r.needsCrossCertificate(issued, now) {
			return r.Cross.Certificate
		}
	}
	return nil
}

// BlockedRoots returns the new roots that could not be added, because their CA file could not be
// written.
func (s *Snapshot) BlockedRoots() (roots []*x509.Certificate) {
	for _, r := range s.rotations {
		if r.Failure != "" {
			roots = append(roots, r.New.Certificate)
		}
	}
	return roots
}

// Warnings returns a message for each rotation whose CA file could not be written.
func (s *Snapshot) Warnings() (warnings []string) {
	for _, r := range s.rotations {
		if r.Failure != "" {
			warnings = append(warnings, r.warning())
		}
	}
	return warnings
}
