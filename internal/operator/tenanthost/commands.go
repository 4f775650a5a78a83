// SPDX-License-Identifier: Apache-2.0

package tenanthost

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/keylimetenant"
	"funlab.casa/omen/internal/operator/remote"
	"funlab.casa/omen/internal/operator/runtimepolicy"
	"funlab.casa/omen/internal/util/errhint"
)

// An OmenRunner runs omen as root on the tenant's host. [remote.Client] implements it.
type OmenRunner interface {
	RunOmen(ctx context.Context, tenant fleet.Host, input []byte, args ...string) ([]byte, error)
}

// Commands runs "omen runtime-policy add" and "check" on the tenant's host. They run on this machine if the fleet
// file has no such host or no SSH to it, or if Keylime's variables configure a tenant here.
type Commands struct {
	Fleet  *fleet.Fleet // may be nil
	Runner OmenRunner
}

// A request asks to add rules, or else to check an agent. The two machines may have different versions of omen, so
// keep its JSON and that of a response compatible.
type request struct {
	Policy string               `json:"policy"`
	Rules  *runtimepolicy.Rules `json:"rules,omitempty"`
	UUID   string               `json:"uuid,omitempty"`
}

type response struct {
	Allowed *runtimepolicy.Allowed `json:"allowed,omitempty"`
	Report  *runtimepolicy.Report  `json:"report,omitempty"`
	Failure *failure               `json:"failure,omitempty"`
}

// A failure is an error on the tenant's host.
type failure struct {
	Message    string `json:"message"`
	Hint       string `json:"hint,omitempty"`
	IsNoPolicy bool   `json:"no_policy,omitempty"`
}

// Error returns the message.
func (f *failure) Error() string { return f.Message }

// Is makes the error match [keylimetenant.ErrNoPolicy] if it did on the tenant's host.
func (f *failure) Is(target error) bool { return f.IsNoPolicy && target == keylimetenant.ErrNoPolicy }

// Allow is [runtimepolicy.Allow] on the tenant's host.
func (c Commands) Allow(ctx context.Context, policy string, rules runtimepolicy.Rules) (runtimepolicy.Allowed, error) {
	r, err := c.run(ctx, request{Policy: policy, Rules: &rules})
	if err != nil {
		return runtimepolicy.Allowed{}, err
	}
	return *r.Allowed, nil
}

// Check is [runtimepolicy.Check] on the tenant's host.
func (c Commands) Check(ctx context.Context, policy, uuid string) (runtimepolicy.Report, error) {
	r, err := c.run(ctx, request{Policy: policy, UUID: uuid})
	if err != nil {
		return runtimepolicy.Report{}, err
	}
	return *r.Report, nil
}

func (c Commands) run(ctx context.Context, q request) (response, error) {
	var tenant *fleet.Host
	if c.Fleet != nil {
		tenant = Find(c.Fleet)
	}
	if tenant == nil || tenant.SSHSetting == fleet.Off || keylimetenant.IsConfiguredByEnvironment() {
		return q.execute(ctx)
	}
	if remote.IsLocal(tenant.SSH) {
		r, err := q.execute(ctx)
		needsSudo := errors.Is(err, fs.ErrPermission) && os.Geteuid() != 0
		if !needsSudo {
			return r, err
		}
	}
	return c.send(ctx, *tenant, q)
}

func (q request) execute(ctx context.Context) (response, error) {
	if q.Rules != nil {
		allowed, err := runtimepolicy.Allow(ctx, q.Policy, *q.Rules)
		return response{Allowed: &allowed}, err
	}
	report, err := runtimepolicy.Check(ctx, q.Policy, q.UUID)
	return response{Report: &report}, err
}

func (c Commands) send(ctx context.Context, tenant fleet.Host, q request) (response, error) {
	input, err := json.Marshal(q)
	if err != nil {
		return response{}, err
	}
	output, err := c.Runner.RunOmen(ctx, tenant, input, "runtime-policy", "serve")
	if err != nil {
		// The cause is not wrapped, so that it cannot pass for a failure to reach OpenBao.
		return response{}, errhint.Errorf(cmp.Or(errhint.Of(err), tenant.Name+" needs the package omen, in this version"),
			"run omen on the tenant's host %s: %s", tenant.Name, err.Error())
	}
	var r response
	err = json.Unmarshal(output, &r)
	isAnswered := (q.Rules != nil && r.Allowed != nil) || (q.Rules == nil && r.Report != nil)
	switch {
	case err == nil && r.Failure != nil:
		return response{}, errhint.Errorf(r.Failure.Hint, "on %s: %w", tenant.Name, r.Failure)
	case err != nil || !isAnswered:
		return response{}, fmt.Errorf("omen on the tenant's host %s has printed %.100q", tenant.Name, output)
	}
	return r, nil
}

// Serve answers the request of [Commands] on another machine.
func Serve(ctx context.Context, input io.Reader, output io.Writer) error {
	var q request
	if err := json.NewDecoder(input).Decode(&q); err != nil {
		return fmt.Errorf("read the request: %w", err)
	}
	r, err := q.execute(ctx)
	if err != nil {
		r = response{Failure: &failure{Message: err.Error(), Hint: errhint.Of(err), IsNoPolicy: errors.Is(err, keylimetenant.ErrNoPolicy)}}
	}
	if r.Report != nil {
		shorten(r.Report)
	}
	return json.NewEncoder(output).Encode(r)
}

// shorten keeps a report within the output that package remote accepts, whatever a host's log has.
func shorten(report *runtimepolicy.Report) {
	const maxSize = 900 << 10
	size := 0
	for i, missing := range report.Missing {
		text, _ := json.Marshal(missing) // strings can be encoded
		if size += len(text) + 1; size > maxSize {
			report.Missing = report.Missing[:i]
			report.Partial = true
			report.Warnings = append(report.Warnings, "the list is too long for SSH. For all of it, run the command on the tenant's host")
			return
		}
	}
}
