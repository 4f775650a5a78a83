// SPDX-License-Identifier: Apache-2.0

// Package systemtrust keeps the host's pinned roots in the operating system's trust store, if
// agent.toml has a certificate with a trust profile.
//
// Start with [Store.Sync], which decides which roots belong in the store and records the result in
// the state directory. [Store.Inspect] compares the store with the configuration, for status output
// and alarms. Package truststore does the distribution-specific work.
package systemtrust

import (
	"cmp"
	"context"
	"crypto/x509"
	"log/slog"
	"path/filepath"
	"slices"

	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/host/statedir"
	"funlab.casa/omen/internal/host/step"
	"funlab.casa/omen/internal/host/trust"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/shared/program"
	"funlab.casa/omen/internal/system/service"
	"funlab.casa/omen/internal/system/truststore"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/x509util"
	"funlab.casa/omen/issuer"
)

// Store manages the roots that the agent adds to the system trust store.
type Store struct {
	Config     *config.Config
	LoadConfig func() (*config.Config, error) // reads the current agent.toml; may be nil
	Trust      *trust.Snapshot                // pinned roots
	RootDir    string                         // root directory of the host's file system
	StateDir   string
	Log        *slog.Logger
}

// A Root is a root certificate that the agent has added to the system trust store.
type Root struct {
	trust.Authority
	SHA256  string   `json:"sha256"`
	File    string   `json:"file"`
	Domains []string `json:"domains,omitempty"` // permitted DNS domains; empty if the root may sign for any name

	cert *x509.Certificate
}

// InUse reports whether this host adds roots to the system trust store, or has yet to remove them.
func (s *Store) InUse() bool {
	return statedir.MayExist(filepath.Join(s.StateDir, RecordFile)) || s.Config.SystemTrust() != ""
}

// Sync updates the system trust store to match agent.toml and the pinned roots. It does not use the
// network.
func (s *Store) Sync(ctx context.Context) error {
	rec := readRecord(s.StateDir)
	profile := s.effectiveProfile(rec)
	if profile != "" && len(s.Trust.Roots(s.Config.PKI.Anchor)) == 0 {
		return nil // the roots are not loaded yet; the next reconcile pass loads them
	}
	roots, ineligibleErr := s.eligibleRoots(profile)
	before := s.installedRoots()
	err := rec.apply(ctx, s.backend(), profile, roots)
	after := s.installedRoots()
	if err == nil && !slices.EqualFunc(before, after, func(a, b Root) bool { return a.SHA256 == b.SHA256 }) {
		s.Log.Info("updated the system trust store", "roots", len(after), "note", program.TrustChangeNote)
	}
	return step.Wrap(step.Install, program.Trust, cmp.Or(err, ineligibleErr))
}

func (s *Store) backend() truststore.Store {
	return truststore.Store{Root: s.RootDir, Run: func(ctx context.Context, command []string) error {
		return service.RunOutside(ctx, s.RootDir, command)
	}}
}

// effectiveProfile returns the trust profile to apply, or "" if there is none. Normally that is the
// configured profile. If a manual renewal has applied a profile from a newer agent.toml, that
// profile wins, so that the daemon does not undo the change.
func (s *Store) effectiveProfile(rec *record) string {
	configured := s.Config.SystemTrust()
	if rec.Profile != configured && s.LoadConfig != nil {
		if c, err := s.LoadConfig(); err == nil && c.SystemTrust() == rec.Profile {
			return rec.Profile
		}
	}
	return configured
}

// eligibleRoots returns the pinned roots that may be added to the store under a trust profile. If
// there are no such roots, the error says why.
func (s *Store) eligibleRoots(profile string) ([]*x509.Certificate, error) {
	if profile == "" {
		return nil, nil
	}
	roots := x509util.Subtract(s.Trust.Roots(s.Config.PKI.Anchor), s.Trust.ClientRoots())
	if len(roots) == 0 {
		return nil, errhint.Errorf("use a separate CA for Keylime's clients, or remove profile "+profile+" from agent.toml",
			"the root in %s also issues Keylime's client certificates, so it is not added to the system trust store", s.Config.PKI.Anchor)
	}
	name := trust.AuthorityOf(roots[0]).Name
	if profile != program.TrustAnyName {
		roots = slices.DeleteFunc(roots, func(root *x509.Certificate) bool { return !issuer.HasDNSConstraints(root) })
	}
	if len(roots) == 0 {
		return nil, errhint.Errorf(`see "Limit the root to your domains" in the manual (cas.md). To accept the risk, use `+program.TrustAnyName+" in place of "+program.Trust,
			"the root %q can sign for any name, so it is not added to the system trust store: %s", name, program.AnyNameWarning)
	}
	return roots, nil
}

// installedRoots returns the managed roots in the store. It omits roots that may not have reached
// the system's CA bundles yet.
func (s *Store) installedRoots() (roots []Root) {
	backend := s.backend()
	pending := readRecord(s.StateDir).Changed
	certs, _ := backend.Roots() // Sync and checkReadable report this error
	for _, cert := range certs {
		if file := backend.File(cert); !slices.Contains(pending, filepath.Base(file)) {
			roots = append(roots, Root{trust.AuthorityOf(cert), x509util.Fingerprint(cert), file, cert.PermittedDNSDomains, cert})
		}
	}
	return roots
}

// Status describes the system trust store at one point in time.
type Status struct {
	Profile string // trust profile in effect; "" if there is none
	Roots   []Root
	Err     error // why the store does not match agent.toml, or cannot be read

	backend truststore.Store
}

// Inspect compares the system trust store with the configuration. It changes nothing.
func (s *Store) Inspect() *Status {
	rec := readRecord(s.StateDir)
	profile := s.effectiveProfile(rec)
	wanted, ineligibleErr := s.eligibleRoots(profile)
	roots := s.installedRoots()
	readErr := checkReadable(s.backend(), rec)
	driftErr := rec.checkRoots(wanted, roots)
	return &Status{Profile: profile, Roots: roots, Err: cmp.Or(readErr, ineligibleErr, driftErr), backend: s.backend()}
}

// Verify checks that each managed root is in the CA bundle that programs read.
func (s *Status) Verify() (findings []install.Finding) {
	const check = "the system's trust store has the root"
	if s.Err != nil {
		findings = append(findings, install.Finding{Certificate: program.Trust, Check: check, Err: s.Err})
	}
	for _, root := range s.Roots {
		findings = append(findings, install.Finding{Certificate: program.Trust, Check: check, Detail: root.Name, Err: s.backend.Verify(root.cert)})
	}
	return findings
}

// checkReadable returns an error if the managed roots or their record cannot be read.
func checkReadable(backend truststore.Store, rec *record) error {
	_, err := backend.Roots()
	if err == nil {
		err = rec.readErr
	}
	if err != nil {
		return errhint.Errorf("check the disk, and the permissions of that file", "cannot check the system trust store: %w", err)
	}
	return nil
}

// CheckEmpty returns an error unless the system trust store is known to contain no managed root.
func (s *Store) CheckEmpty() error {
	rec := readRecord(s.StateDir)
	if err := checkReadable(s.backend(), rec); err != nil {
		return err
	}
	if len(s.installedRoots())+len(rec.Changed) > 0 {
		return errhint.Errorf(`"omen-agent forget" is the last step of leaving Omen. See "Uninstall omen-agent from a host" in the manual (uninstall.md)`, "the system trust store still has roots that omen-agent added")
	}
	return nil
}

// Clear removes all managed roots from the system trust store, and returns their file names.
func (s *Store) Clear(ctx context.Context) ([]string, error) {
	return removeRoots(ctx, s.backend(), s.StateDir)
}

// ClearDefault is like [Store.Clear], but uses the default state directory and needs no agent.toml.
func ClearDefault(ctx context.Context, backend truststore.Store) ([]string, error) {
	return removeRoots(ctx, backend, filepath.Join("/", backend.Root, install.DefaultStateDir, "state"))
}

func removeRoots(ctx context.Context, backend truststore.Store, stateDir string) (files []string, err error) {
	roots, rootsErr := backend.Roots()
	for _, root := range roots {
		files = append(files, backend.File(root))
	}
	rec := readRecord(stateDir)
	if !statedir.MayExist(rec.path) && rootsErr == nil && len(files) == 0 {
		return nil, nil // the store was never used
	}
	if err := rec.apply(ctx, backend, "", nil); err != nil {
		return nil, err // return no files, because callers report them as removed
	}
	return files, nil
}
