// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/host"
	"funlab.casa/omen/internal/host/bao"
	"funlab.casa/omen/internal/host/config"
)

// readingTime bounds the reading of all secrets. It is less than others wait for the lock.
const readingTime = 45 * time.Second

// A heldSecret is the value of a configured secret, with the owner of its files.
type heldSecret struct {
	*config.Secret
	values   bao.Values
	uid, gid int
}

// FetchSecrets logs in, brings the files of all secrets up to date, tells their services, and
// reports a change to OpenBao. A secret with an error stops no other.
func (a *Agent) FetchSecrets(ctx context.Context) ([]SecretStatus, error) {
	if len(a.config.Secrets) == 0 {
		return nil, at(StepInstall, "", a.dropSecrets(ctx))
	}
	r, err := a.logInForSecrets(ctx)
	reloadErr := a.tellServices(ctx) // also without a login: an earlier process may have changed files
	err = errors.Join(err, r.secretsErr, reloadErr)
	if last := a.recall().Reported.Report; last != nil && r.session != nil {
		if failed := a.sendNews(ctx, r.session, a.withSecrets(last)); failed != nil {
			a.log.Debug("cannot send the report", "error", failed)
		}
	}
	return a.secretStatus(a.recall()), err
}

// logInForSecrets logs in between renewals, and fetches the secrets. The error is the login's.
func (a *Agent) logInForSecrets(ctx context.Context) (*renewal, error) {
	r := &renewal{agent: a, orders: a.throwAway(), watch: newStopwatch(nil)}
	err := r.login(ctx, a.config.OpenBao.Role, r.fetchSecrets)
	a.handleRefusal(err)
	return r, err
}

// renewSecrets is a renewal that has no certificate signed. Roots are installed without a login too.
func (r *renewal) renewSecrets(ctx context.Context) (*Outcome, error) {
	a := r.agent
	if err := r.withTPM(ctx, r.logIn(a.config.OpenBao.Role, a.Ticket), r.fetchSecrets); err != nil {
		if len(a.config.Certificates) == 0 && !a.usesStore() {
			return nil, err
		}
		a.handleRefusal(err)
		a.log.Warn("cannot fetch secrets", "error", err)
		r.notSealed = err
	}
	outcome, err := r.deploy(ctx)
	if err == nil && r.session != nil {
		outcome.Host = r.session.Host
	}
	return outcome, err
}

// finishSecrets ends a renewal. Services are told last, since one that the renewal has restarted
// needs no second restart. After a failure they may still wait for a lasting agent to be ready:
// its next check-in tells them.
func (r *renewal) finishSecrets(ctx context.Context, o *Outcome, err error) {
	a := r.agent
	a.handleRefusal(err)
	a.dropOrWarn(ctx)
	if err == nil {
		a.switched()
	}
	if err == nil || !a.Lasting {
		_ = a.tellServices(ctx) // its failures are logged, and are alarms
	}
	if o != nil {
		o.Secrets, o.NotSealed = a.secretStatus(a.recall()), r.notSealed
	}
}

// keepSecrets brings each secret up to date. The lock covers the reading too, so that no process
// writes an older value over a newer one.
func (r *renewal) keepSecrets(ctx context.Context) error {
	a := r.agent
	var single error // of single secrets, which log their own
	err := a.withSecretsLock(ctx, func() error {
		if a.secretsSuperseded() {
			return errors.New("a command has used other [[secret]] tables, and agent.toml has not been read again")
		}
		// These steps are independent: secrets are delivered even if the disk accepts no changes.
		unmade := os.MkdirAll(a.copyPath(""), 0o700)
		dropped := a.dropUnconfigured()
		single = r.keepEach(ctx)
		return errors.Join(unmade, dropped, ctx.Err())
	})
	if err != nil && ctx.Err() == nil {
		a.log.Warn("cannot keep the secrets", "error", err)
	}
	r.notSealed = cmp.Or(r.notSealed, err)
	return errors.Join(single, err)
}

// keepEach updates every secret. A failure of one secret does not stop the others.
func (r *renewal) keepEach(ctx context.Context) error {
	reading, cancel := context.WithTimeout(ctx, readingTime)
	defer cancel()
	reader := r.newSecretReader()
	seal := &sealer{renewal: r}
	var errs []error
	for _, s := range r.agent.config.Secrets {
		if ctx.Err() == nil {
			errs = append(errs, r.keepSecret(ctx, reading, &s, reader, seal))
		}
	}
	return errors.Join(errs...)
}

// keepSecret reads one secret, and stores or removes it. If OpenBao gives no usable answer, the
// last value stays.
func (r *renewal) keepSecret(ctx, reading context.Context, s *config.Secret, reader *secretReader, seal *sealer) error {
	a := r.agent
	values, path, err := reader.read(reading, s.Name)
	found := secretRecord{Path: path, Read: a.now()}
	server, fromServer := errors.AsType[*bao.Error](err)
	switch {
	case err == nil:
		found.Mount = reader.mountOf(s.Name)
		err = seal.keep(ctx, s, values)
	case isAny(err, bao.ErrNoValue, bao.ErrNoReading):
		found.Missing = err.Error()
		err = at(StepInstall, "", a.removeSecret(s.Name))
		if err != nil { // the next attempt must find the same evidence for the removal
			found.Path = reader.last[s.Name].Path
			found.Mount = reader.last[s.Name].Mount
		}
	case fromServer:
		found.unanswered = true
		found.Away = !server.Final()
	case isAny(err, errMountReplaced, bao.ErrNotKV2):
		found.unanswered = true
		err = at(StepCheck, "", err)
	default:
		found.Mount = reader.mountOf(s.Name)
		err = at(StepCheck, "", err)
	}
	if err != nil && found.Missing == "" {
		if failed := seal.keepLast(ctx, s); failed != nil {
			a.log.Warn("cannot seal the last value of a secret again", "secret", s.Name, "error", failed)
			r.notSealed = ofSecret(s.Name, at(StepKey, "", failed))
		}
	}
	err = ofSecret(s.Name, err)
	if found.Failure = a.secretFailure(err); ctx.Err() == nil {
		a.recordSecret(s.Name, found)
	}
	return err
}

// ofSecret adds the name of a secret to an error, behind its step; nil stays nil.
func ofSecret(name string, err error) error {
	if step, is := errors.AsType[*StepError](err); is {
		return &StepError{Step: step.Step, Err: fmt.Errorf("secret %s: %w", name, step.Err)}
	}
	if err != nil {
		return fmt.Errorf("secret %s: %w", name, err)
	}
	return nil
}

// handleRefusal removes all secrets if OpenBao has refused this host as disabled, which is the result
// of a quarantine, a removal or a replaced TPM. A host that OpenBao merely does not know keeps its
// secrets, because OpenBao may have been restored from an older snapshot.
func (a *Agent) handleRefusal(refusal error) {
	switch rule := ruleOf(refusal); rule {
	case attest.RuleHostDisabled:
		a.withdrawSecrets(rule)
	case attest.RuleHostUnknown, attest.RulePending:
		records := a.recall().Secrets
		for _, s := range a.config.Secrets {
			if a.mayHaveSecret(s.Name) && !records[s.Name].Refused { // a failed removal stays on record
				failure := a.failure(refusal)
				failure.Message = fmt.Sprintf("secret %s is kept but not updated, because OpenBao does not know this host (%s)", s.Name, rule)
				a.recordSecret(s.Name, secretRecord{Failure: failure, unanswered: true})
			}
		}
	}
}

func (a *Agent) withdrawSecrets(rule attest.Rule) {
	found := secretRecord{Missing: "OpenBao refused this host: " + string(rule), Refused: true, Read: a.now()}
	if err := a.removeSecrets(); err != nil {
		found.Failure = a.failure(fmt.Errorf("cannot remove secrets: %w", err))
	}
	for _, s := range a.config.Secrets {
		a.recordSecret(s.Name, found)
	}
}

// removeSecrets removes the files and the sealed copies of all secrets, also of earlier configurations.
func (a *Agent) removeSecrets() error {
	names, err := a.keptSecrets()
	if err == nil && len(names) == 0 && !a.keepsSecrets() {
		return nil
	}
	return a.withSecretsLock(context.Background(), func() error { return a.removeExcept(nil) })
}

// dropSecrets removes the secrets that agent.toml does not name.
func (a *Agent) dropSecrets(ctx context.Context) error {
	if !a.keepsSecrets() {
		return nil
	}
	return a.withSecretsLock(ctx, func() error {
		if a.secretsSuperseded() {
			return nil
		}
		return a.dropUnconfigured()
	})
}

func (a *Agent) dropOrWarn(ctx context.Context) {
	if err := a.dropSecrets(ctx); err != nil && ctx.Err() == nil {
		a.log.Warn("cannot remove secrets that are not configured any more", "error", err)
	}
}

// dropUnconfigured is dropSecrets under the lock. It notes which tables are in force.
func (a *Agent) dropUnconfigured() error {
	if tables := secretTables(a.config); a.recall().SecretTables != tables {
		a.remember(func(m *memory) {
			m.SecretTables = tables
			maps.DeleteFunc(m.Secrets, func(name string, _ secretRecord) bool { return !hasSecret(a.config.Secrets, name) })
		})
	}
	return a.removeExcept(a.config.Secrets)
}

// secretTables returns a fingerprint of the [[secret]] tables.
func secretTables(c *config.Config) string {
	return fmt.Sprintf("%x", sha256.Sum256(fmt.Appendf(nil, "%q", c.Secrets)))
}

// secretsSuperseded reports that the [[secret]] tables have changed, and that a command has used
// them. A lasting agent must not undo that with its older ones.
func (a *Agent) secretsSuperseded() bool {
	own := secretTables(a.config)
	if last := a.recall().SecretTables; a.Newest == nil || last == "" || last == own {
		return false
	}
	newest, err := a.Newest()
	return err != nil || secretTables(newest) != own
}

// UnsealSecrets restores the files of secrets from their sealed copies, as after a reboot. It needs
// no network, and tells no service. It returns the names of those that it restored.
func (a *Agent) UnsealSecrets(ctx context.Context) ([]string, error) {
	return a.restoreSecrets(ctx, false)
}

// restoreSecrets leaves the TPM alone if no file is missing. late says that services may have
// started without the files.
func (a *Agent) restoreSecrets(ctx context.Context, late bool) (names []string, err error) {
	if !slices.ContainsFunc(a.config.Secrets, a.awaitsUnsealing) {
		return nil, nil
	}
	if err := a.turn.Acquire(ctx, 1); err != nil {
		return nil, at(StepTPM, "", err)
	}
	defer a.turn.Release(1)
	err = a.tpm.use(ctx, func(prover *host.Prover) error {
		return a.withSecretsLock(ctx, func() (err error) {
			open := &unsealer{agent: a, prover: prover}
			for _, s := range a.config.Secrets {
				if !a.awaitsUnsealing(s) {
					continue
				}
				failed := ofSecret(s.Name, open.restore(ctx, &s, late))
				err = errors.Join(err, failed)
				if failed == nil {
					names = append(names, s.Name)
				}
			}
			return err
		})
	})
	return names, at(StepTPM, "", err)
}

// tendSecrets is the part of a look that needs no login: it removes what is not configured, and
// restores what is missing. If a sealed copy stays shut, OpenBao is asked once before services start.
func (a *Agent) tendSecrets(ctx context.Context) {
	a.dropOrWarn(ctx)
	names, err := a.restoreSecrets(ctx, true)
	if len(names) > 0 {
		a.log.Info("secrets unsealed", "secrets", names)
	}
	if err == nil || a.history.askedForSecrets {
		return
	}
	a.history.askedForSecrets = true
	a.log.Warn("cannot unseal secrets; fetching them from OpenBao", "error", err)
	if _, err := a.logInForSecrets(ctx); err != nil {
		a.log.Warn("cannot fetch secrets", "error", err)
	}
}
