// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"context"
	"slices"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/host/bao"
	"funlab.casa/omen/internal/host/config"
	"funlab.casa/omen/internal/host/step"
	"funlab.casa/omen/issuer"
)

// Login returns a token of a role, for another program. The login names no keys, so that the
// token has no certificate signed.
func (a *Agent) Login(ctx context.Context, role string) (*bao.Session, error) {
	session, _, err := a.login(ctx, role)
	return session, err
}

// TryLogin logs in as a renewal does, but has nothing signed. If keys are kept in the TPM, it
// names one that is thrown away. The TPM ID is that of the request, "" if none was made.
func (a *Agent) TryLogin(ctx context.Context) (*bao.Session, attest.TPMID, error) {
	return a.login(ctx, a.config.OpenBao.Role, a.throwawayOrders()...)
}

// throwawayOrders returns the order for that key, if one is needed.
func (a *Agent) throwawayOrders() []*order {
	if slices.ContainsFunc(a.config.Certificates, usesResidentKey) {
		return []*order{{cert: &config.Certificate{Name: "throw-away"}, mode: issuer.ModeResident}}
	}
	return nil
}

func usesResidentKey(c config.Certificate) bool {
	return c.Key == string(issuer.ModeResident) || c.Key == string(issuer.ModeAuto) && c.NoTPMKey() == ""
}

func (a *Agent) login(ctx context.Context, role string, orders ...*order) (*bao.Session, attest.TPMID, error) {
	r := &renewal{agent: a, orders: orders, stopwatch: newStopwatch(nil)}
	err := r.loginOnly(ctx, role)
	return r.session, r.tpmID, err
}

// loginOnly logs in outside a renewal, and then takes more steps with the TPM.
func (r *renewal) loginOnly(ctx context.Context, role string, extraSteps ...func(context.Context) error) error {
	if err := r.agent.tpmLock.Acquire(ctx, 1); err != nil {
		return step.Wrap(StepTPM, "", err)
	}
	defer r.agent.tpmLock.Release(1)
	return r.withTPM(ctx, append([]func(context.Context) error{r.generateKeys, r.attestAndLogIn(role, nil)}, extraSteps...)...)
}
