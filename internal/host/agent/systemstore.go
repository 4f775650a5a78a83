// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"cmp"
	"context"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"funlab.casa/omen/install"
	"funlab.casa/omen/install/service"
	"funlab.casa/omen/install/truststore"
	"funlab.casa/omen/internal/host/statedir"
	"funlab.casa/omen/internal/host/step"
	"funlab.casa/omen/internal/shared/alarm"
	"funlab.casa/omen/internal/shared/program"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/safefs"
	"funlab.casa/omen/issuer"
)

// A SystemRoot is a root that this host has added to the system's trust store.
type SystemRoot struct {
	Authority
	SHA256  string   `json:"sha256"`
	File    string   `json:"file"`
	Domains []string `json:"domains,omitempty"` // that it may sign for; none is any name

	cert *x509.Certificate
}

// storeRecord is what the state folder has about the system's store, as long as we use that. It is
// the journal of package truststore.
type storeRecord struct {
	Profile string   `json:"profile,omitempty"` // that was applied last
	Changed []string `json:"pending,omitempty"`
	Failure string   `json:"failure,omitempty"`
	Remedy  string   `json:"remedy,omitempty"`

	path    string
	readErr error // why the file could not be read; it may list pending changes, so it must not be replaced
}

func readStoreRecord(stateDir string) *storeRecord {
	r := new(storeRecord)
	path := filepath.Join(stateDir, storeRecordName)
	if err := statedir.ReadJSON(path, r); statedir.IsUnreadable(err) { // a corrupt record is replaced
		r.readErr = err
	}
	r.path = path
	return r
}

// Pending implements truststore.Journal. It reads again, since another process may have had the lock.
func (r *storeRecord) Pending() []string {
	stored := readStoreRecord(filepath.Dir(r.path))
	r.Changed = stored.Changed
	r.readErr = stored.readErr
	return r.Changed
}

// Note implements truststore.Journal.
func (r *storeRecord) Note(pending []string) error {
	if r.readErr != nil {
		return r.readErr
	}
	r.Changed = pending
	if r.Profile == "" && r.Failure == "" && len(pending) == 0 {
		return safefs.IgnoreAbsent(os.Remove(r.path))
	}
	text, err := json.Marshal(r)
	if old, _ := safefs.ReadFile(r.path, maxFile); err != nil || slices.Equal(old, text) { // one that cannot be read is replaced
		return err
	}
	if err := os.MkdirAll(filepath.Dir(r.path), 0o700); err != nil {
		return err
	}
	return statedir.ReplaceDurably(r.path, safefs.File{Mode: 0o600, UID: os.Geteuid(), GID: os.Getegid(), Content: text})
}

// apply leaves these roots of ours in the store, and records how that has ended.
func (r *storeRecord) apply(ctx context.Context, store truststore.Store, profile string, roots []*x509.Certificate) error {
	r.Profile, r.Failure, r.Remedy = profile, "", ""
	err := store.Keep(ctx, roots, r)
	if err != nil {
		r.Failure, r.Remedy = err.Error(), errhint.Of(err)
	}
	noteErr := r.Note(r.Pending()) // also after a failure, which the record reports to later commands
	return errors.Join(err, noteErr)
}

func (a *Agent) store() truststore.Store {
	return truststore.Store{Root: a.root(), Run: func(ctx context.Context, command []string) error {
		return service.RunOutside(ctx, a.root(), command)
	}}
}

// trustProfile returns the profile that counts, "" for none. A daemon does not undo what a renewal by
// hand has made of a newer agent.toml.
func (a *Agent) trustProfile(r *storeRecord) string {
	own := a.config.SystemTrust()
	if r.Profile != own && a.Newest != nil {
		if c, err := a.Newest(); err == nil && c.SystemTrust() == r.Profile {
			return r.Profile
		}
	}
	return own
}

// storeRoots returns the pinned roots that a profile lets into the store. The error says why there is none.
func (a *Agent) storeRoots(profile string) ([]*x509.Certificate, error) {
	if profile == "" {
		return nil, nil
	}
	roots := without(a.Roots(a.config.PKI.Anchor), a.trust.clients)
	if len(roots) == 0 {
		return nil, errhint.Errorf("give Keylime's clients a CA of their own, or remove profile "+profile+" from agent.toml",
			"the root in %s is that of Keylime's clients, so it is not added to the system's trust store", a.config.PKI.Anchor)
	}
	name := AuthorityOf(roots[0]).Name
	if profile != program.TrustAnyName {
		roots = slices.DeleteFunc(roots, func(root *x509.Certificate) bool { return !issuer.LimitsNames(root) })
	}
	if len(roots) == 0 {
		return nil, errhint.Errorf("have an operator limit the CA to your domains: omen ca replace --domain NAME; or accept that with "+program.TrustAnyName+" in place of "+program.Trust,
			"the root %q may sign for any name, so it is not added to the system's trust store: %s", name, program.AnyNameWarning)
	}
	return roots, nil
}

// keepStore has the system's store follow agent.toml and the pinned roots. It needs no network.
func (a *Agent) keepStore(ctx context.Context) error {
	record := readStoreRecord(a.tpm.StateDir)
	profile := a.trustProfile(record)
	if profile != "" && len(a.Roots(a.config.PKI.Anchor)) == 0 { // the next look reads them
		return nil
	}
	roots, refused := a.storeRoots(profile)
	before := a.systemRoots()
	err := record.apply(ctx, a.store(), profile, roots)
	if after := a.systemRoots(); err == nil && !slices.EqualFunc(before, after, func(a, b SystemRoot) bool { return a.SHA256 == b.SHA256 }) {
		a.log.Info("the system's trust store is updated", "roots", len(after), "note", program.TrustChangeNote)
	}
	return step.Wrap(StepInstall, program.Trust, cmp.Or(err, refused))
}

// systemRoots returns our roots in the store, but for those that its bundles may not have yet.
func (a *Agent) systemRoots() (all []SystemRoot) {
	store, pending := a.store(), readStoreRecord(a.tpm.StateDir).Changed
	roots, _ := store.Roots() // keepStore has the same error
	for _, root := range roots {
		if file := store.File(root); !slices.Contains(pending, filepath.Base(file)) {
			all = append(all, SystemRoot{AuthorityOf(root), digestOf(root), file, root.PermittedDNSDomains, root})
		}
	}
	return all
}

// addStore adds the roots in the system's store to a State, and an alarm if they are not the right ones.
func (a *Agent) addStore(s *State) {
	record := readStoreRecord(a.tpm.StateDir)
	profile := a.trustProfile(record)
	wanted, refused := a.storeRoots(profile)
	s.SystemRoots = a.systemRoots()
	unreadable := checkReadable(a.store(), record)
	differs := record.compare(wanted, s.SystemRoots)
	s.store = &storeState{Store: a.store(), profile: profile, err: cmp.Or(unreadable, refused, differs)}
	if err := s.store.err; err != nil {
		s.raise(AlarmMissing, alarm.Warning, program.Trust, fmt.Sprintf("%v; %s", err, errhint.Of(err)))
	}
}

// checkReadable returns an error if the agent's roots in the store, or their record, cannot be read.
func checkReadable(store truststore.Store, r *storeRecord) error {
	_, err := store.Roots()
	if err = cmp.Or(err, r.readErr); err != nil {
		return errhint.Errorf("check the disk, and the permissions of that file", "cannot check the system trust store: %w", err)
	}
	return nil
}

// checkStoreEmpty returns an error unless the system trust store is known to have no root of the agent.
func (a *Agent) checkStoreEmpty() error {
	record := readStoreRecord(a.tpm.StateDir)
	if err := checkReadable(a.store(), record); err != nil {
		return err
	}
	if len(a.systemRoots())+len(record.Changed) > 0 {
		return errhint.Errorf("omen-agent uninstall, then omen-agent forget", "the system's trust store has roots of omen-agent")
	}
	return nil
}

// compare returns an error unless the store has exactly the wanted roots.
func (r *storeRecord) compare(wanted []*x509.Certificate, found []SystemRoot) error {
	missing := slices.ContainsFunc(wanted, func(root *x509.Certificate) bool {
		return !slices.ContainsFunc(found, func(one SystemRoot) bool { return one.cert.Equal(root) })
	})
	if !missing && len(wanted) == len(found) && len(r.Changed) == 0 {
		return nil
	}
	return errhint.Errorf(cmp.Or(r.Remedy, "omen-agent renew"), "%s", cmp.Or(r.Failure, "the system's trust store does not have the roots that agent.toml asks for"))
}

// storeState is the system's store as a State has found it.
type storeState struct {
	truststore.Store
	profile string // see trustProfile
	err     error
}

// VerifyStore checks that programs find our roots in the system's bundle. It has no findings on a host
// that leaves the store alone.
func (s *State) VerifyStore() (findings []install.Finding) {
	if s.store == nil {
		return nil
	}
	const check = "the system's trust store has the root"
	if s.store.err != nil {
		findings = append(findings, install.Finding{Certificate: program.Trust, Check: check, Err: s.store.err})
	}
	for _, root := range s.SystemRoots {
		findings = append(findings, install.Finding{Certificate: program.Trust, Check: check, Detail: root.Name, Err: s.store.Verify(root.cert)})
	}
	return findings
}

// storeChangedWarning is for a command that has removed roots from the store.
const storeChangedWarning = "the system trust store has changed: " + program.TrustChangeNote

// EmptyStore removes our roots from the system's store, and returns their files. It needs no agent.toml.
func EmptyStore(ctx context.Context, store truststore.Store) ([]string, error) {
	return emptyStore(ctx, store, filepath.Join("/", store.Root, install.DefaultStateDir, "state"))
}

func emptyStore(ctx context.Context, store truststore.Store, stateDir string) (files []string, err error) {
	roots, rootsErr := store.Roots()
	for _, root := range roots {
		files = append(files, store.File(root))
	}
	record := readStoreRecord(stateDir)
	if !statedir.MayExist(record.path) && rootsErr == nil && len(files) == 0 {
		return nil, nil // the store was never used
	}
	if err := record.apply(ctx, store, "", nil); err != nil {
		return nil, err // callers report the returned files as removed
	}
	return files, nil
}
