// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/host"
	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/host/bao"
	"funlab.casa/omen/internal/host/secrets"
	"funlab.casa/omen/internal/host/step"
	"funlab.casa/omen/internal/host/trust"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/issuer"
)

// Outcome describes the result of a renewal.
type Outcome struct {
	Host string `json:"host"` // name of this host in OpenBao
	CurrentGenerations
	Renewed        []string                        `json:"renewed"`   // names of the renewed certificates
	Restarted      []string                        `json:"restarted"` // names of the restarted services
	Certificates   []install.Certificate           `json:"certificates"`
	Unverified     []install.UnverifiedCertificate `json:"not_proven,omitempty"` // installed, but not confirmed by a probe
	Durations      map[Step]time.Duration          `json:"spent_ns"`
	TPMCommands    map[string]int                  `json:"tpm_commands"`      // command counts, keyed by command name (TPM 2.0 Part 2, 6.5.2)
	KeyModeReasons map[string]string               `json:"auto,omitempty"`    // why key = "auto" chose its mode, keyed by certificate name
	RenewBy        time.Time                       `json:"renew_by,omitzero"` // OpenBao's deadline for the next login, if any

	Authorities    map[string][]trust.Authority `json:"authorities,omitempty"`     // see [Record.Authorities]
	EntityPolicies []string                     `json:"entity_policies,omitempty"` // see [Record.EntityPolicies]
	ExpiredCRLs    map[string]time.Time         `json:"old_crls,omitempty"`        // see [Record.ExpiredCRLs]

	Started   []string `json:"started,omitempty"`    // stopped units that the renewal has started
	SiteFiles []string `json:"site_files,omitempty"` // notes on the site's files that the renewal has replaced or left

	Secrets   []secrets.Status `json:"secrets,omitempty"`
	ResealErr error            `json:"-"` // why a secret could not be sealed to this renewal's PCR policy
}

// A renewal holds the state of one run through the renewal steps. Logins and rollbacks use it too,
// but run only some of the steps.
type renewal struct {
	agent      *Agent
	reasons    []Reason
	sets       []certSet
	orders     []*order
	stopwatch  *stopwatch
	prover     *host.Prover // valid while the TPM is open
	session    *bao.Session // nil until the login succeeds
	tpmID      attest.TPMID // TPM ID that was sent to OpenBao
	installed  []string     // names of the certificates that this renewal has installed
	rolledBack []string     // names of the certificates whose earlier installation was rolled back
	failed     []string     // names of the certificates that were dropped, or could not be installed

	resealSecrets bool  // whether to reseal unchanged secrets; false outside a renewal
	secretsErr    error // errors from fetchSecrets
	resealErr     error // see Outcome.ResealErr
}

// An order tracks one certificate through a renewal, from key generation to installation.
type order struct {
	cert       *config.Certificate
	set        certSet
	mode       issuer.Mode
	modeReason string // why key = "auto" chose the mode
	key        *issuer.Key
	sealedKey  []byte // TPM-sealed copy of the key, for use after a reboot
	issued     *issuer.Issued
	dropErr    error // set if the PKI role lists no names or the host is restricted, which drops the order
}

func (a *Agent) newRenewal(reasons ...Reason) *renewal {
	return &renewal{agent: a, reasons: reasons, stopwatch: newStopwatch(a.Progress)}
}

// Renew renews the certificates listed in reasons, or all certificates if reasons is empty. It logs
// in only once. Other certificates in the same certificate set are carried over unchanged.
//
// No installed file changes until every response from OpenBao has been verified. Renew rolls back a
// certificate set if it cannot be installed or if its service does not present it. Every error is a
// [*StepError] or a *config.Error.
func (a *Agent) Renew(ctx context.Context, reasons []Reason) (*Outcome, error) {
	includesSystemTrust := slices.ContainsFunc(reasons, a.targetsSystemTrust)
	reasons = slices.DeleteFunc(slices.Clone(reasons), a.targetsSystemTrust) // the system trust store is updated in any case
	for _, reason := range reasons {
		if a.certificate(reason.Certificate) == nil {
			return nil, certificateFlagError(fmt.Errorf("agent.toml has no certificate %q", reason.Certificate))
		}
	}
	a.moveDamagedStateAside()
	if includesSystemTrust && len(reasons) == 0 {
		return a.renewSystemTrust(ctx)
	}
	r := a.newRenewal(reasons...)
	r.resealSecrets = true
	outcome, err := r.run(ctx)
	if errors.Is(err, errAllReloading) {
		return nil, err // nothing was attempted, so there is nothing to record
	}
	trustErr := a.syncSystemTrust(ctx)
	r.recordResult(ctx, outcome, err)
	if err == nil {
		a.KeepConfig()
	}
	if len(a.config.Secrets) > 0 || a.secrets().InUse() {
		r.finishSecrets(ctx, outcome, err)
	}
	r.reportOutcome(ctx, outcome)
	return outcome, cmp.Or(err, trustErr)
}

// run decides which certificates to order, obtains them, and then installs and verifies them.
func (r *renewal) run(ctx context.Context) (*Outcome, error) {
	a := r.agent
	if err := a.loadTrust(); err != nil {
		return nil, err
	}
	if err := r.createOrders(ctx); err != nil {
		return nil, err
	}
	if err := a.tpmLock.Acquire(ctx, 1); err != nil {
		return nil, step.Wrap(StepTPM, "", err)
	}
	defer a.tpmLock.Release(1)
	if err := r.addOrdersForDamagedCerts(ctx); err != nil {
		return nil, err
	}
	if len(r.orders) == 0 && len(a.config.Secrets) > 0 {
		return r.renewSecrets(ctx)
	}
	if len(r.orders) == 0 { // there are only roots to install
		return r.deploy(ctx)
	}
	if err := r.obtainCertificates(ctx); err != nil {
		return nil, err
	}
	return r.installAndVerify(ctx)
}

// obtainCertificates performs the steps that need the TPM. It closes the TPM before it returns,
// because the services that restart next may use the TPM themselves.
func (r *renewal) obtainCertificates(ctx context.Context) error {
	a := r.agent
	return r.withTPM(ctx,
		r.chooseKeyModes,
		r.generateKeys, // must precede the login, whose quote binds the keys
		r.attestAndLogIn(a.config.OpenBao.Role, a.Ticket), // attests the host and gets a token
		r.signCertificates,
		r.sealKeys,
		r.fetchSecrets,
	)
}

// installAndVerify installs the issued certificates, reloads their services, and verifies what the
// services present. If only some orders were dropped, it returns both an outcome and an error.
func (r *renewal) installAndVerify(ctx context.Context) (*Outcome, error) {
	issuedAt := r.agent.now()
	dropErr := r.dropUnsignedOrders(ctx)
	if len(r.orders) == 0 && !r.isForRoot() { // a push agent needs its new root even if all orders were dropped
		return nil, dropErr
	}
	outcome, err := r.deploy(ctx)
	if err != nil {
		return nil, err
	}
	if len(r.orders) > 0 {
		r.completeOutcome(ctx, outcome, issuedAt)
	}
	return outcome, dropErr
}

// includesCertificate reports whether reasons call for renewing a certificate. An empty list
// includes all certificates.
func includesCertificate(reasons []Reason, certificate string) bool {
	return len(reasons) == 0 || slices.ContainsFunc(reasons, func(r Reason) bool { return r.Certificate == certificate })
}

// skips reports whether the renewal omits a certificate set. A join renews only the sets in its
// plan. Other renewals also install all roots, and replace all damaged certificates.
func (r *renewal) skips(s certSet) bool {
	isJoin := slices.ContainsFunc(r.reasons, func(reason Reason) bool { return reason.Cause == causeJoin })
	return isJoin && !slices.ContainsFunc(s.names(), func(name string) bool { return includesCertificate(r.reasons, name) })
}

// errAllReloading means that a renewal skipped all of its certificate sets, because their reload
// commands are still running.
var errAllReloading = fmt.Errorf("%w", install.ErrReloading)

// createOrders creates an order for each certificate to issue. If the reload command of a
// certificate set is still running, the daemon skips that set, whereas a one-shot command waits.
func (r *renewal) createOrders(ctx context.Context) error {
	var busyErr error
	r.sets = r.agent.sets()
	for _, s := range r.sets {
		names := slices.DeleteFunc(s.names(), func(name string) bool { return !includesCertificate(r.reasons, name) })
		command := s.installer.Reloading()
		switch {
		case command == nil || len(names) == 0:
		case r.agent.IsDaemon:
			r.agent.markForRetry(names...)
			busyErr = step.Wrap(StepReload, names[0], errAllReloading)
			names = nil
		default:
			r.agent.log.Info("waiting for the reload command of an earlier renewal", "certificate", s.name, "command", command.Command, "since", command.Since)
			d := s.awaitDelivery(ctx, &install.Delivery{Stage: install.Restarting, Reloading: command}, func(install.Stage) {})
			if d.Reloading != nil {
				return s.deliveryError(d)
			}
		}
		r.addOrders(s, names...)
	}
	if slices.ContainsFunc(r.sets, func(s certSet) bool { return len(r.changedCertificates(s)) > 0 }) {
		return nil
	}
	return busyErr
}

// isForRoot reports whether the reasons of the renewal include a root.
func (r *renewal) isForRoot() bool {
	return slices.ContainsFunc(r.agent.config.Certificates, func(c config.Certificate) bool {
		return c.Usage() == config.UsageRoot && includesCertificate(r.reasons, c.Name)
	})
}

func (r *renewal) addOrders(s certSet, names ...string) {
	for _, c := range s.certs {
		if slices.Contains(names, c.Name) && c.Usage() != config.UsageRoot {
			r.orders = append(r.orders, &order{cert: c, set: s, mode: issuer.Mode(c.Key)})
		}
	}
}

// orderOf returns the order for a certificate, or nil if the certificate was not ordered.
func (r *renewal) orderOf(name string) *order {
	if i := slices.IndexFunc(r.orders, func(o *order) bool { return o.cert.Name == name }); i >= 0 {
		return r.orders[i]
	}
	return nil
}

// addOrdersForDamagedCerts adds orders for certificates that cannot be carried over because their files are
// damaged.
func (r *renewal) addOrdersForDamagedCerts(ctx context.Context) error {
	for _, s := range r.sets {
		if r.skips(s) {
			continue
		}
		carriedOver := slices.DeleteFunc(slices.Clone(s.items), func(item install.Item) bool { return r.orderOf(item.Name) != nil })
		damaged, err := s.installer.DamagedCertificates(ctx, carriedOver)
		if err != nil {
			return step.Wrap(StepInstall, "", err)
		}
		for _, damage := range damaged {
			r.agent.log.Warn("also renewing a certificate whose installed files cannot be reused", "certificate", damage.Certificate, "cause", damage.Err)
			r.addOrders(s, damage.Certificate)
		}
	}
	return nil
}

// markForRetry marks certificates that the next renewal must include.
func (a *Agent) markForRetry(certificates ...string) {
	for _, name := range certificates {
		setMapEntry(&a.history.needsRetry, name, true)
	}
}

// recordResult saves the result of a renewal in the state file, and notifies the Observer. A
// canceled renewal starts no cooldown, and is not passed to the Observer.
func (r *renewal) recordResult(ctx context.Context, outcome *Outcome, err error) {
	r.stopwatch.begin(r.stopwatch.step) // account for the time of the last step
	a := r.agent
	now := r.agent.now()
	current := r.agent.currentAppliedConfig()
	applied := r.updateHistory(current)
	saveErr := a.updateState(func(saved *stateFile) {
		saved.LastAttempt = now
		saved.Failure = a.describeFailure(err)
		saved.FailedCertificates = slices.Concat(r.failed, r.rolledBack)
		saved.Clock = cmp.Or(a.clockOffset(), saved.Clock)
		if outcome != nil { // also true for a partial failure in which some orders were dropped
			saved.addOutcome(outcome)
		}
		if r.session != nil {
			saved.CheckInFailure = checkInFailure{}
		}
		if err == nil {
			saved.TPM.Fault = ""
			saved.LastSuccess = now
			saved.Cooldown = cooldown{}
		} else if ctx.Err() == nil && IsNotServed(err) {
			saved.Cooldown = cooldown{current.Configuration, now.Add(a.State().cooldownDuration())}
		}
		saved.Applied = cmp.Or(applied, saved.Applied)
		r.saveFingerprints(saved)
	})
	a.stashUnsavedFailure(now, a.describeFailure(err), saveErr)
	if err == nil {
		a.history.renewBy = outcome.RenewBy
	}
	if a.Observer != nil && (err == nil || ctx.Err() == nil) {
		a.Observer.ObserveAttempt(r.stopwatch.attempt(err, now))
	}
}

// updateHistory records the renewed certificates in the in-memory history, which works even if the
// disk is not writable. It returns the new appliedConfig for the state file, or nil if no
// certificate has changed.
func (r *renewal) updateHistory(current appliedConfig) *appliedConfig {
	if len(r.installed)+len(r.rolledBack) == 0 {
		return nil
	}
	for _, reason := range r.reasons {
		if slices.Contains(r.installed, reason.Certificate) {
			setMapEntry(&r.agent.history.lastRenewed, reason, r.agent.now())
		}
	}
	return r.agent.updateAppliedConfig(current, r.installed, r.rolledBack)
}

// addOutcome merges an outcome into the record. It keeps the entries of certificates that were not
// renewed.
func (r *Record) addOutcome(o *Outcome) {
	o.Host = cmp.Or(o.Host, r.Host) // o.Host is empty if the renewal installed only roots and did not log in
	r.Host = o.Host
	r.RenewBy = o.RenewBy
	for _, name := range o.Renewed {
		r.EntityPolicies = o.EntityPolicies
		r.ExpiredCRLs = o.ExpiredCRLs
		setMapEntry(&r.Authorities, name, o.Authorities[name])
		if reason := o.KeyModeReasons[name]; reason != "" {
			setMapEntry(&r.KeyModeReasons, name, reason)
		}
	}
}

// clockOffset returns the clock offset measured from OpenBao's last response, or nil if there has
// been no response.
func (a *Agent) clockOffset() *Clock {
	if a.bao != nil {
		if offset, ok := a.bao.ClockOffset(); ok {
			return &Clock{Offset: offset, At: a.now()}
		}
	}
	return nil
}

// Update puts a changed configuration into effect. It renews only the named certificates, and brings the
// secrets and the system trust store up to date.
func (a *Agent) Update(ctx context.Context, names []string) (*Outcome, error) {
	if len(names) == 0 && len(a.config.Certificates) > 0 {
		return new(Outcome), a.updateWithoutRenewal(ctx)
	}
	var reasons []Reason
	for _, name := range names {
		reasons = append(reasons, Reason{causeJoin, name})
	}
	return a.Renew(ctx, reasons)
}

// updateWithoutRenewal leaves the failure of a single secret in that secret's status, as a renewal does.
func (a *Agent) updateWithoutRenewal(ctx context.Context) error {
	a.KeepConfig()
	a.recordAppliedConfig()
	if err := a.syncSystemTrust(ctx); err != nil {
		return err
	}
	if !a.HasSecrets() {
		return a.secrets().RemoveUnconfigured(ctx)
	}
	r, err := a.logInForSecrets(ctx)
	r.finishSecrets(ctx, nil, err)
	return err
}
