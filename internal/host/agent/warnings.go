// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"

	"funlab.casa/omen/attest/host"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/system/service"
)

// SharedCAWarning is the warning for a host on which Keylime's client and server certificates share
// a CA.
const SharedCAWarning = "any client certificate from the server CA can administer Keylime. " +
	"Use a separate client CA (path and anchor in [[certificate]], client_ca in [keylime])"

// Warnings returns a one-line message for each weakness of this configuration.
func (a *Agent) Warnings() (warnings []string) {
	for _, user := range a.UnknownUsers() {
		warnings = append(warnings, fmt.Sprintf("users in [workload_api]: there is no user %q on this host", string(user)))
	}
	if a.SharesCA() {
		warnings = append(warnings, SharedCAWarning)
	}
	for i := range a.config.Certificates {
		if c := &a.config.Certificates[i]; a.config.IsLoginListener(c) {
			warnings = append(warnings, c.Name+": "+config.LoginListenerWarning)
		}
	}
	return append(warnings, a.trust.Warnings()...)
}

// unrenewableCertWarnings returns warnings about certificates that the agent cannot renew. It covers
// certificate sets that are no longer configured, and certificates whose PKI role lists no names.
func (a *Agent) unrenewableCertWarnings(names map[string]roleNames) (warnings []string) {
	orphans, err := a.orphanedSets()
	for _, s := range orphans {
		warnings = append(warnings, fmt.Sprintf("set %s in %s is not renewed, because agent.toml has no [[certificate]] for it. %s", s.name, s.dir, a.orphanHint()))
	}
	if err != nil {
		warnings = append(warnings, fmt.Sprintf("cannot read the installed certificates: %v", err))
	}
	for _, c := range a.config.Certificates {
		if reason := names[c.Name].Missing; reason != "" {
			warnings = append(warnings, "certificate "+c.Name+" is not renewed: "+reason)
		}
	}
	return warnings
}

func (a *Agent) orphanHint() string {
	if a.joinDocumentDigest() != "" {
		return `Add the certificate to fleet.toml, and run "omen apply". To delete its files, then remove it from fleet.toml, and run "omen apply --prune"`
	}
	return "To keep it renewed, add the certificate to agent.toml again"
}

// ConflictingJobs returns a warning for each enabled job that accesses the certificates.
func (a *Agent) ConflictingJobs(ctx context.Context) (warnings []string) {
	jobs, err := a.ConflictSearch().Find(ctx)
	if err != nil { // "omen-agent doctor" reports this error
		a.log.Debug("the search for other renewal jobs is incomplete", "error", err)
	}
	for _, r := range jobs {
		if r.Active {
			warnings = append(warnings, fmt.Sprintf("another program uses the certificates: %s. If it only reads them, add it to readers in [keylime]. Only omen-agent may write them", r))
		}
	}
	return warnings
}

// CheckEventLog checks that the TPM event log can be read, because boot checks need it. A
// permission error is ignored, so that unprivileged users can run the check.
func CheckEventLog(c config.TPM) error {
	_, err := host.ReadEventLog(c.EventLog)
	if err == nil || errors.Is(err, fs.ErrPermission) {
		return nil
	}
	return &config.Error{File: "event_log in [tpm]", Err: err,
		Hint: `mount securityfs. If this firmware has no event log, set event_log = "none" in [tpm]`}
}

// CheckUnits returns an error for the first certificate whose systemd unit does not exist. It
// requires a running systemd, and skips the certificates that are named in except.
func CheckUnits(ctx context.Context, c *config.Config, except ...string) error {
	var units []string
	var certificates []int
	for i := range c.Certificates {
		if unit := c.Certificates[i].Service.Unit; unit != "" && !slices.Contains(except, c.Certificates[i].Name) {
			units = append(units, unit)
			certificates = append(certificates, i)
		}
	}
	states, err := service.States(ctx, units)
	for i, s := range states {
		if s.Load == "not-found" {
			return c.MissingUnitError(certificates[i])
		}
	}
	return err
}
