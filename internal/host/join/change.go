// SPDX-License-Identifier: Apache-2.0

package join

import (
	"cmp"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/shared/program"
	"funlab.casa/omen/internal/shared/settings"
	"funlab.casa/omen/internal/util/termsafe"
	"funlab.casa/omen/internal/util/tomledit"
)

// Customization holds what omen asks of a host beyond its join command. It comes from the operator's
// command line, and never from OpenBao.
type Customization struct {
	Settings settings.Set // nil leaves the host's settings as they are
	Prune    bool         // remove the settings that an earlier file had
	Remove   []string     // profiles whose certificates to remove
	Renew    []string     // certificates whose PKI roles have changed, by the suffix of the role's name
	// Force overwrites hand edits, and removes certificates whose use cannot be determined.
	Force bool
}

// A request describes the desired state of a host.
type request struct {
	Customization
	programs     []string
	edits        []tableEdit
	changedRoots []string         // names of the CA files that get other roots
	held         map[string]error // why certificates must wait for their successors, keyed by name
}

// facts holds the current state of a host, and the record of its last applied settings.
type facts struct {
	host       string // name in OpenBao; "" if unknown
	configPath string
	text       string          // agent.toml
	record     settings.Record // as stored, without the marks of earlier releases
	installed  []string        // names of the installed certificates
	outdated   []string        // see [agent.Agent.Outdated] and [agent.Agent.KeylimeToRepair]
	// use holds the results of [agent.Agent.CheckUnused]. The use of any other certificate is unknown.
	use map[string]error
	// resolve parses an agent.toml with this host's profiles.
	resolve func(text string) (*config.Config, error)
}

// A change is everything that a join does to a host's settings, certificates and services. Certificates
// appear under their names in agent.toml.
type change struct {
	want          request
	configText    string         // the new agent.toml
	config        *config.Config // configText, without the checks of its fleet settings
	changesConfig bool           // whether agent.toml or the record changes
	settings      settings.Diff
	// interimRecord fits both the old and the new agent.toml.
	interimRecord settings.Record

	renew []string
	// vacate lists unused certificates that must be deleted first, because they move or are in the way.
	vacate []string
	remove []string              // certificates to delete once everything else has succeeded
	kept   map[string]string     // see [Result.Kept]
	paths  map[string]pathChange // keyed by certificate
	units  []string              // systemd units that the change may reload, restart, start or stop

	otherAgentUnits []string // units of the Keylime agent that the host does not use
}

// computeChange compares what was applied last, what the request wants, and what the host has. It reads
// and writes nothing itself.
func computeChange(want request, has facts) (*change, error) {
	before, err := has.resolve(has.text)
	if err != nil { // the change may repair an invalid agent.toml
		before = new(config.Config)
	}
	c, err := editConfig(want, has, before, removals{})
	if err != nil {
		return nil, err
	}
	r, err := decideRemovals(want, has, before, c.config)
	if err != nil {
		return nil, err
	}
	if c, err = editConfig(want, has, before, r); err != nil {
		return nil, err
	}
	c.want = want
	c.kept = r.kept
	if err := checkUniqueNames(has, c.config); err != nil {
		return nil, err
	}
	c.planPathChanges(has, before)
	if err := c.planDeletions(want, has, before, r.certificates); err != nil {
		return nil, err
	}
	c.planRenewals(want, has, before)
	c.otherAgentUnits = otherAgentUnits(before, c.config)
	if slices.ContainsFunc(before.Certificates, func(old config.Certificate) bool { return isReplacedAgent(&old, c.config) }) {
		c.units = append(c.units, c.otherAgentUnits...) // systemd stops the old unit when the new unit starts
	}
	return c, nil
}

// holdBack computes the change again, so that it keeps the certificates in held.
func (c *change) holdBack(held map[string]error, has *facts) error {
	if len(held) == 0 && len(c.want.held) == 0 {
		return nil
	}
	want := c.want
	want.held = held
	next, err := computeChange(want, *has)
	if err != nil {
		return err
	}
	*c = *next
	return nil
}

// editConfig returns a change that has only the new agent.toml and its record.
func editConfig(want request, has facts, before *config.Config, r removals) (*change, error) {
	d, err := tomledit.Parse(has.text)
	if err != nil {
		return nil, err
	}
	applied := has.record.Merge(settings.TakeMarks(d))
	unedited := d.String()
	record := r.apply(d, applied)
	for _, edit := range want.edits {
		edit.apply(d, record)
	}
	c := &change{configText: has.text, settings: settings.Diff{Record: record}}
	if want.Settings != nil {
		mayPrune := func(k settings.Key) bool { return mayPruneSetting(k, want, before, r) }
		if err := c.mergeSettings(d, want, has, mayPrune); err != nil {
			return nil, err
		}
	}
	c.interimRecord = applied.Merge(c.settings.Record)
	c.changesConfig = d.String() != unedited || c.settings.Record.String() != applied.String()
	if c.changesConfig {
		c.configText = d.String()
	}
	c.config, err = has.resolve(c.configText)
	if err != nil && len(c.settings.Unpruned) > 0 && !want.Prune {
		err = fmt.Errorf("%w (without --prune, the host keeps %s)", err, settings.JoinKeys(c.settings.Unpruned))
	}
	if err == nil && want.Settings != nil {
		err = checkProfileFiles(c.config)
	}
	return c, err
}

// mayPruneSetting reports whether a setting that has left the fleet file may be removed from the host.
func mayPruneSetting(k settings.Key, want request, before *config.Config, r removals) bool {
	switch {
	case !want.Prune:
		return false
	case k.Table == settings.Secret:
		return true
	case want.lists(k.Name):
		return true
	case r.drops(k.Name):
		return true
	}
	// A certificate that stays installed keeps its settings, even if it is no longer listed.
	return !slices.ContainsFunc(before.Certificates, func(c config.Certificate) bool { return c.ProfileName() == k.Name })
}

func (c *change) mergeSettings(d *tomledit.Document, want request, has facts, mayPrune func(settings.Key) bool) error {
	current := settings.Read(d)
	c.settings = settings.Compare(c.settings.Record, want.Settings, current, settings.Options{Prune: mayPrune, Force: want.Force})
	var conflicts []string
	for _, k := range c.settings.Conflicts {
		if k.IsCommand() { // it may contain a password
			conflicts = append(conflicts, k.String()+" differs between the host and the file")
			continue
		}
		conflicts = append(conflicts, fmt.Sprintf("%s is %s on the host, but %s in the file", k, current[k], want.Settings[k]))
	}
	if len(conflicts) > 0 {
		return &config.Error{File: has.configPath, Err: fmt.Errorf("%w: %s", settings.ErrConflict, strings.Join(conflicts, "; ")),
			Hint: "copy the host's value to fleet.toml, or overwrite it with " + has.applyCommand("--force")}
	}
	if err := settings.Write(d, c.settings.Set, c.settings.Remove); err != nil {
		return &config.Error{File: has.configPath, Err: err, Hint: "check the join command's profiles"}
	}
	return nil
}

func checkProfileFiles(c *config.Config) error {
	names := c.OverriddenProfiles()
	if len(names) == 0 {
		return nil
	}
	return &config.Error{File: config.ProfileFile(c.Path(), names[0]), Err: settings.ErrConflict,
		Hint: "copy what you need to [profile." + names[0] + "] in fleet.toml, and delete this file"}
}

// checkUniqueNames explains a name that is taken because a profile was renamed earlier.
func checkUniqueNames(has facts, c *config.Config) error {
	for _, cert := range c.Certificates {
		if first := findCertificate(c, cert.Name); cert.Name != "" && first.ProfileName() != cert.ProfileName() {
			return &config.Error{File: has.configPath, Err: fmt.Errorf("the certificate with the profile %s is already named %s", first.ProfileName(), cert.Name),
				Hint: "give the profile " + cert.ProfileName() + " another name"}
		}
	}
	return nil
}

func (c *change) planRenewals(want request, has facts, before *config.Config) {
	for _, cert := range c.config.Certificates {
		if c.needsRenewal(&cert, want, has, before) {
			c.renew = append(c.renew, cert.Name)
			c.addUnit(agent.UnitOf(&cert))
		}
	}
	for _, secret := range c.config.Secrets {
		if c.settings.Changes(settings.Secret, secret.Name) {
			c.addUnit(secret.Service.Unit)
		}
	}
}

// needsRenewal reports whether the change renews cert, which is a certificate of the new agent.toml.
func (c *change) needsRenewal(cert *config.Certificate, want request, has facts, before *config.Config) bool {
	old := findCertificate(before, cert.Name)
	profile, _ := program.CertificateByProfile(cert.ProfileName())
	switch {
	case slices.Contains(trustProfiles, cert.Profile):
		return false
	case want.removes(cert):
		return false
	case old == nil:
		return true
	case old.ProfileName() != cert.ProfileName():
		return true
	case agent.SetFingerprint(before, old) != agent.SetFingerprint(c.config, cert):
		return true
	case slices.Contains(want.changedRoots, filepath.Base(cert.Anchor)):
		return true
	case inKeylimeSet(*cert) && len(want.changedRoots) > 0: // Keylime's services also trust the CA of their clients
		return true
	case slices.Contains(want.Renew, profile.Name):
		return true
	case cert.Profile == program.PushAgent && slices.Contains(want.Renew, program.PushAgentName):
		return true
	case slices.Contains(has.outdated, cert.Name):
		// An unlisted certificate may have lost its PKI role, and would then be outdated forever.
		return want.lists(cert.ProfileName()) || cert.Usage() == config.UsageRoot
	}
	return false
}

func (c *change) addUnit(unit string) {
	if unit != "" && !slices.Contains(c.units, unit) {
		c.units = append(c.units, unit)
	}
}

func (r request) lists(profile string) bool { return hasProfile(r.programs, profile) }

func hasProfile(programs []string, profile string) bool {
	return slices.ContainsFunc(certificatesOf(programs...), func(c program.Certificate) bool { return c.Profile == profile })
}

func findCertificate(c *config.Config, name string) *config.Certificate {
	if i := slices.IndexFunc(c.Certificates, func(cert config.Certificate) bool { return cert.Name == name }); i >= 0 {
		return &c.Certificates[i]
	}
	return nil
}

func inKeylimeSet(c config.Certificate) bool {
	return c.Profile != config.General && !slices.Contains(trustProfiles, c.Profile)
}

// applyCommand names the host, so that following a hint forces nothing on other hosts.
func (f facts) applyCommand(flags string) string {
	return `"omen apply ` + flags + " " + termsafe.Command(cmp.Or(f.host, "HOST")) + `"`
}
