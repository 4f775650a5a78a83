// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"context"
	"errors"
	"slices"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/host"
	"funlab.casa/omen/internal/host/bao"
	"funlab.casa/omen/internal/host/step"
)

// Renew renews the certificates listed in reasons, or all certificates if reasons is empty. It logs
// in only once. Other certificates in the same certificate set are carried over unchanged.
//
// No installed file changes until every response from OpenBao has been verified. Renew rolls back a
// certificate set if it cannot be installed or if its service does not present it. Every error is a
// [*StepError] or a *config.Error.
func (a *Agent) Renew(ctx context.Context, reasons []Reason) (*Outcome, error) {
	if err := a.checkReasons(reasons); err != nil {
		return nil, err
	}
	a.moveDamagedStateAside()
	// Every renewal updates the system trust store, so a reason for it needs no order.
	certificateReasons := slices.DeleteFunc(slices.Clone(reasons), a.targetsSystemTrust)
	if len(reasons) > 0 && len(certificateReasons) == 0 {
		return a.renewSystemTrust(ctx)
	}
	r := a.newRenewal(certificateReasons...)
	r.resealSecrets = true
	outcome, err := r.run(ctx)
	if errors.Is(err, errAllReloading) {
		return nil, err // nothing was attempted, so there is nothing to record
	}
	return outcome, r.finish(ctx, outcome, err)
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

// finish runs after both a successful and a failed renewal. It updates the system trust store, the
// secrets and the unlisted services, records the result, and reports the result to OpenBao. It returns
// runErr, or else the error from updating the system trust store.
func (r *renewal) finish(ctx context.Context, outcome *Outcome, runErr error) error {
	a := r.agent
	trustErr := a.syncSystemTrust(ctx)
	r.recordResult(ctx, outcome, runErr)
	if runErr == nil {
		a.KeepConfig()
	}
	if len(a.config.Secrets) > 0 || a.secrets().InUse() {
		r.finishSecrets(ctx, outcome, runErr)
	}
	if len(r.installed) > 0 {
		a.updateUnlistedServices(ctx)
	}
	r.reportOutcome(ctx, outcome)
	if runErr != nil {
		return runErr
	}
	return trustErr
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

func (a *Agent) newRenewal(reasons ...Reason) *renewal {
	return &renewal{agent: a, reasons: reasons, stopwatch: newStopwatch(a.Progress)}
}
