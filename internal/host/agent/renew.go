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
	"funlab.casa/omen/internal/host/config"
	"funlab.casa/omen/internal/host/secrets"
	"funlab.casa/omen/internal/host/step"
	"funlab.casa/omen/internal/host/trust"
	"funlab.casa/omen/issuer"
)

// Outcome tells what a renewal did.
type Outcome struct {
	Host string `json:"host"` // the server's name for this host
	InUse
	Renewed      []string               `json:"renewed"`   // names of certificates
	Restarted    []string               `json:"restarted"` // names of services
	Certificates []install.Certificate  `json:"certificates"`
	Doubts       []install.Doubt        `json:"not_proven,omitempty"` // installed, and not seen served
	Spent        map[Step]time.Duration `json:"spent_ns"`
	TPMCommands  map[string]int         `json:"tpm_commands"`      // by name, as in TPM 2.0 Part 2, 6.5.2
	Auto         map[string]string      `json:"auto,omitempty"`    // by certificate with key = "auto": why its key is where it is
	RenewBy      time.Time              `json:"renew_by,omitzero"` // when the server wants to see this host again at the latest, if it says

	Authorities    map[string][]trust.Authority `json:"authorities,omitempty"`     // see [Record]
	EntityPolicies []string                     `json:"entity_policies,omitempty"` // see [Record]
	OldCRLs        map[string]time.Time         `json:"old_crls,omitempty"`        // see [Record]

	Secrets   []secrets.Status `json:"secrets,omitempty"`
	NotSealed error            `json:"-"` // why the copy of a secret is not sealed to the states of this renewal
}

// A renewal is one way through the steps. A login or a rollback takes a part of that way.
type renewal struct {
	agent      *Agent
	reasons    []Reason
	sets       []certSet
	orders     []*order
	stopwatch  *stopwatch
	prover     *host.Prover // while the TPM is open
	session    *bao.Session // after the login
	tpmID      attest.TPMID // that the server was told
	installed  []string     // certificates that are installed
	rolledBack []string     // certificates that an earlier renewal installed, and that are rolled back

	resealSecrets bool  // it is more than a login: secrets are sealed again, to the states of now
	secretsErr    error // of fetchSecrets
	resealErr     error // see Outcome
}

// An order is one certificate on its way from the configuration to its files.
type order struct {
	cert       *config.Certificate
	set        certSet
	mode       issuer.Mode
	modeReason string // modeReason key = "auto" chose this mode
	key        *issuer.Key
	sealedKey  []byte // the key, for after a reboot
	issued     *issuer.Issued
	noNamesErr error // its PKI role has no names for it, so it is left out
}

func (a *Agent) newRenewal(reasons ...Reason) *renewal {
	return &renewal{agent: a, reasons: reasons, stopwatch: newStopwatch(a.Progress)}
}

// Renew renews the certificates that the reasons name, or all if there is no reason, with one
// login. The other certificates of their sets are carried over.
//
// No installed file changes before every reply has been judged. A set that cannot be installed, or
// is not served, is rolled back. Every error is a [*StepError] or a *config.Error.
func (a *Agent) Renew(ctx context.Context, reasons []Reason) (*Outcome, error) {
	withTrust := slices.ContainsFunc(reasons, a.targetsSystemTrust)
	reasons = slices.DeleteFunc(slices.Clone(reasons), a.targetsSystemTrust) // every renewal updates the trust store
	for _, reason := range reasons {
		if a.certificate(reason.Certificate) == nil {
			return nil, certificateFlagError(fmt.Errorf("no certificate %q", reason.Certificate))
		}
	}
	a.moveDamagedStateAside()
	if withTrust && len(reasons) == 0 {
		return a.renewSystemTrust(ctx)
	}
	r := a.newRenewal(reasons...)
	r.resealSecrets = true
	outcome, err := r.run(ctx)
	if errors.Is(err, errAllReloading) {
		return nil, err // nothing was tried
	}
	trustErr := a.syncSystemTrust(ctx)
	r.recordResult(ctx, outcome, err)
	if len(a.config.Secrets) > 0 || a.secrets().InUse() {
		r.finishSecrets(ctx, outcome, err)
	}
	r.reportOutcome(ctx, outcome)
	return outcome, cmp.Or(err, trustErr)
}

// run is the whole job, from the TPM to what is served.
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
	if err := r.orderDamaged(ctx); err != nil {
		return nil, err
	}
	if len(r.orders) == 0 && len(a.config.Secrets) > 0 {
		return r.renewSecrets(ctx)
	}
	if len(r.orders) == 0 { // only roots are installed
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
		r.generateKeys, // before the login, because the quote binds the keys
		r.attestAndLogIn(a.config.OpenBao.Role, a.Ticket), // attests the host and gets a token
		r.signCertificates,
		r.sealKeys,
		r.fetchSecrets,
	)
}

// installAndVerify installs the issued certificates, reloads their services, and verifies what the
// services present. If some certificates were skipped because their PKI roles list no names, it returns
// both an outcome and an error.
func (r *renewal) installAndVerify(ctx context.Context) (*Outcome, error) {
	issuedAt := r.agent.now()
	noNamesErr := r.dropOrdersWithoutNames(ctx)
	if len(r.orders) == 0 {
		return nil, noNamesErr
	}
	outcome, err := r.deploy(ctx)
	if err != nil {
		return nil, err
	}
	r.completeOutcome(ctx, outcome, issuedAt)
	return outcome, noNamesErr
}

// includesCertificate reports that a certificate is to be renewed for these reasons.
func includesCertificate(reasons []Reason, certificate string) bool {
	return len(reasons) == 0 || slices.ContainsFunc(reasons, func(r Reason) bool { return r.Certificate == certificate })
}

// errAllReloading means that a renewal had nothing to do but to wait.
var errAllReloading = fmt.Errorf("%w", install.ErrReloading)

// createOrders lists the certificates to issue. If the reload command of a set still runs, a lasting agent
// leaves the set out, and any other waits.
func (r *renewal) createOrders(ctx context.Context) error {
	var busyErr error
	r.sets = r.agent.sets()
	for _, s := range r.sets {
		names := slices.DeleteFunc(s.names(), func(name string) bool { return !includesCertificate(r.reasons, name) })
		switch command := s.installer.Reloading(); {
		case command == nil || len(names) == 0:
		case r.agent.Lasting:
			r.agent.markForRetry(names...)
			busyErr, names = step.Wrap(StepReload, names[0], errAllReloading), nil
		default:
			r.agent.log.Info("waiting for the reload command of an earlier renewal", "certificate", s.name, "command", command.Command, "since", command.Since)
			if d := s.awaitDelivery(ctx, &install.Delivery{Stage: install.Restarting, Reloading: command}, func(install.Stage) {}); d.Reloading != nil {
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

func (r *renewal) addOrders(s certSet, names ...string) {
	for _, c := range s.certs {
		if slices.Contains(names, c.Name) && c.Usage() != config.Root {
			r.orders = append(r.orders, &order{cert: c, set: s, mode: issuer.Mode(c.Key)})
		}
	}
}

// orderOf returns the order of a certificate, nil if there is none.
func (r *renewal) orderOf(name string) *order {
	if i := slices.IndexFunc(r.orders, func(o *order) bool { return o.cert.Name == name }); i >= 0 {
		return r.orders[i]
	}
	return nil
}

// orderDamaged adds the certificates that cannot be carried over.
func (r *renewal) orderDamaged(ctx context.Context) error {
	for _, s := range r.sets {
		carried := slices.DeleteFunc(slices.Clone(s.items), func(item install.Item) bool { return r.orderOf(item.Name) != nil })
		damaged, err := s.installer.Spoiled(ctx, carried)
		if err != nil {
			return step.Wrap(StepInstall, "", err)
		}
		for _, damage := range damaged {
			r.agent.log.Warn("another certificate is renewed too", "certificate", damage.Certificate, "cause", damage.Err)
			r.addOrders(s, damage.Certificate)
		}
	}
	return nil
}

// markForRetry notes certificates that the next renewal has to take along.
func (a *Agent) markForRetry(certificates ...string) {
	for _, name := range certificates {
		setKey(&a.history.needsRetry, name, true)
	}
}

// recordResult stores how a renewal ended, and tells the Observer. An interrupted one starts no cooldown
// and is not counted.
func (r *renewal) recordResult(ctx context.Context, outcome *Outcome, err error) {
	r.stopwatch.begin(r.stopwatch.step) // adds the time of the last step
	a, now, current := r.agent, r.agent.now(), r.agent.currentAppliedConfig()
	applied := r.updateHistory(current)
	saveErr := a.updateState(func(saved *stateFile) {
		saved.LastAttempt, saved.Failure, saved.Clock = now, a.describeFailure(err), cmp.Or(a.clockOffset(), saved.Clock)
		if outcome != nil { // also if some certificates had no names
			saved.addOutcome(outcome)
		}
		if err == nil {
			saved.LastSuccess, saved.Cooldown = now, cooldown{}
		} else if ctx.Err() == nil && NotServed(err) {
			saved.Cooldown = cooldown{current.Configuration, now.Add(a.State().cooldownDuration())}
		}
		saved.Applied = cmp.Or(applied, saved.Applied)
	})
	a.stashUnsavedFailure(now, a.describeFailure(err), saveErr)
	if err == nil {
		a.history.renewBy = outcome.RenewBy
	}
	if a.Observer != nil && (err == nil || ctx.Err() == nil) {
		a.Observer.Attempted(r.stopwatch.attempt(err, now))
	}
}

// updateHistory notes what was renewed, even if the disk takes nothing. It returns the new basis of
// all certificates, nil if none has changed.
func (r *renewal) updateHistory(current appliedConfig) *appliedConfig {
	if len(r.installed)+len(r.rolledBack) == 0 {
		return nil
	}
	for _, reason := range r.reasons {
		if slices.Contains(r.installed, reason.Certificate) {
			setKey(&r.agent.history.lastRenewed, reason, r.agent.now())
		}
	}
	return r.agent.updateAppliedConfig(current, r.installed, r.rolledBack)
}

// addOutcome keeps what it says of the certificates that were not renewed.
func (r *Record) addOutcome(o *Outcome) {
	o.Host = cmp.Or(o.Host, r.Host) // roots are installed without a login
	r.Host, r.RenewBy = o.Host, o.RenewBy
	for _, name := range o.Renewed {
		r.EntityPolicies, r.OldCRLs = o.EntityPolicies, o.OldCRLs
		setKey(&r.Authorities, name, o.Authorities[name])
		if reason := o.Auto[name]; reason != "" {
			setKey(&r.Auto, name, reason)
		}
	}
}

// clockOffset returns the offset in the server's last answer, nil if there was none.
func (a *Agent) clockOffset() *Clock {
	if a.bao != nil {
		if offset, known := a.bao.ClockOffset(); known {
			return &Clock{Offset: offset, At: a.now()}
		}
	}
	return nil
}
