// SPDX-License-Identifier: Apache-2.0

package aptgate

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"funlab.casa/omen/internal/host/bao"
	"funlab.casa/omen/internal/host/dpkg"
	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/shared/packagelist"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/sleep"
	"funlab.casa/omen/internal/util/termsafe"
)

// Hint goes with every refusal. The hook files test the variable, so it works even if omen-agent does not.
const Hint = `see "If apt refuses a package" in the manual (keylime.md). With OMEN_ALLOW_PACKAGES=1 in their environment, ` +
	"apt and dpkg install it anyway, but running its programs is then a violation, which may quarantine this host"

// timeouts are the limits of one call of the hook.
type timeouts struct {
	answer     time.Duration // for the whole call
	otherFiles time.Duration // for the answer to a list that also has files which this call does not need
	outage     time.Duration // for consecutive failures, as during a restart of OpenBao or a renewal that holds the TPM
	unchecked  time.Duration // for OpenBao's first response, on a host whose programs were not checked so far
	poll       time.Duration // between two requests, at most
}

func hookTimeouts() timeouts {
	return timeouts{answer: 10 * time.Minute, otherFiles: 5 * time.Minute, outage: 2 * time.Minute, unchecked: 30 * time.Second, poll: 3 * time.Second}
}

// Allow returns nil once the package files at paths may be installed. Otherwise it raises an alarm, and
// returns the reason.
func (g *Gate) Allow(ctx context.Context, paths []string) error {
	return g.allow(ctx, paths, hookTimeouts())
}

func (g *Gate) allow(ctx context.Context, paths []string, limits timeouts) error {
	if len(paths) == 0 { // a removal
		return nil
	}
	unlock, err := g.lock(ctx)
	r := loadRecord(g.System.Root)
	if err != nil {
		return g.conclude(r, err)
	}
	defer unlock()
	err = (&request{Gate: g, record: r, limits: limits}).run(ctx, paths)
	if ctx.Err() != nil { // the user has interrupted apt
		return ctx.Err()
	}
	err = g.conclude(r, err)
	if saveErr := r.save(); saveErr != nil {
		g.Log.Warn("cannot save the state", "error", saveErr)
	}
	return err
}

// conclude turns the outcome of a request into the hook's result, and raises or ends the alarm.
func (g *Gate) conclude(r *record, err error) error {
	r.Refused = refusal{}
	if err == nil || errors.Is(err, ErrExempt) {
		return nil
	}
	if !r.MayBeChecked {
		g.Log.Warn("installing without an answer from OpenBao, because this host's programs are not checked yet", "error", err)
		return nil
	}
	r.Refused = refusal{Time: time.Now(), Reason: termsafe.ShortLine(err.Error(), maxReasonLength)}
	// The cause is not wrapped, because its own hint would replace this one.
	return errhint.Errorf(Hint, "the installation is refused: %s", err.Error())
}

// A request is one call of the hook.
type request struct {
	*Gate
	record *record
	limits timeouts

	files      []packagelist.File // what apt is about to install; none in a request for diversions
	current    stored
	waitingFor string // the last message about the wait
}

func (q *request) run(ctx context.Context, paths []string) error {
	// An unreadable file must not stop a host that needs no answer, so that error is returned later.
	describeErr := q.describe(ctx, paths)
	if describeErr == nil && q.record.Allowed.includes(q.files) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, q.limits.answer)
	defer cancel()
	if err := q.readStored(ctx); err != nil {
		return err
	}
	if !q.record.MayBeChecked {
		return nil
	}
	if describeErr != nil {
		return describeErr
	}
	list, err := q.System.List(ctx)
	if err != nil {
		return err
	}
	list.Incoming = q.files
	list.UserJobs = q.current.list.UserJobs
	list.Strays = q.current.list.Strays
	list.MoreStrays = q.current.list.MoreStrays
	return q.ask(ctx, q.current.readable(list))
}

func (q *request) describe(ctx context.Context, paths []string) error {
	for _, path := range paths {
		file, err := dpkg.Describe(ctx, path)
		if err != nil {
			return err
		}
		q.files = append(q.files, file)
	}
	return nil
}

// readStored reads the stored list, and finds out whether the host needs an answer.
func (q *request) readStored(ctx context.Context) error {
	if !q.record.MayBeChecked {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, q.limits.unchecked)
		defer cancel()
	}
	return q.update(ctx, func() (stored, error) { return q.read(ctx) })
}

// ask gets the answer for the incoming files of list. An earlier refusal does not count, because its cause
// may be gone.
func (q *request) ask(ctx context.Context, list packagelist.List) error {
	if covers(q.current.list, list) {
		err := q.awaitAnswer(ctx)
		if isCrowded(err) {
			return q.askOnlyFor(ctx, list)
		}
		if err != nil {
			return err
		}
		if q.verdict() == nil {
			return nil
		}
	}
	ahead := list
	ahead.Incoming = slices.Concat(q.files, q.System.Downloaded(ctx, list.Installed, time.Now()))
	hasOtherFiles := !isSubset(ahead.Incoming, q.files)
	if hasOtherFiles && fits(ahead) {
		if err := q.submit(ctx, ahead); !isCrowded(err) {
			return err
		}
	}
	return q.askOnlyFor(ctx, list)
}

// askOnlyFor leaves out the other files in apt's cache.
func (q *request) askOnlyFor(ctx context.Context, list packagelist.List) error {
	if !fits(list) {
		list = withoutReplaced(list)
	}
	if !fits(list) {
		return fmt.Errorf("the list of packages would exceed %d lines or %d KiB; install fewer packages at a time, or purge unused ones",
			packagelist.MaxLines, packagelist.MaxSize>>10)
	}
	return q.submit(ctx, list)
}

// submit stores a list, and returns the verdict on it.
func (q *request) submit(ctx context.Context, list packagelist.List) error {
	if err := q.update(ctx, func() (stored, error) { return q.write(ctx, q.record, list) }); err != nil {
		return err
	}
	if err := q.awaitAnswer(ctx); err != nil {
		return err
	}
	return q.verdict()
}

// awaitAnswer waits until the controller has answered the stored list. One undecided file holds back that
// answer, so for a list with other files than the request's, it waits less, and only while no download fails.
func (q *request) awaitAnswer(ctx context.Context) error {
	hasOtherFiles := len(q.files) > 0 && !isSubset(q.current.list.Incoming, q.files)
	start := time.Now()
	for q.current.answer() == nil {
		isFailing := q.current.Answer != nil && q.current.Answer.Downloads == keylimestate.DownloadsFailing
		if hasOtherFiles && (isFailing || time.Since(start) > q.limits.otherFiles) {
			return crowdedError{errors.New("the tenant's host has not answered for the files in apt's cache")}
		}
		q.announce(fmt.Sprintf("waiting up to %g minutes for Keylime's verifier to allow %s", q.limits.answer.Minutes(), q.subject()), q.detail())
		// Most answers come within seconds.
		if !sleep.For(ctx, min(q.limits.poll, max(q.limits.poll/10, time.Since(start)/20))) {
			break
		}
		err := q.update(ctx, func() (stored, error) { return q.poll(ctx) })
		if err != nil && ctx.Err() == nil {
			return err
		}
	}
	if q.current.answer() == nil {
		message := fmt.Sprintf("the tenant's host has not allowed %s within %g minutes: %s", q.subject(), q.limits.answer.Minutes(), q.detail())
		return errors.New(strings.TrimSuffix(message, ": "))
	}
	return nil
}

// poll reads the answer. If OpenBao has lost the list, as after "omen enable", poll sends it again.
func (q *request) poll(ctx context.Context) (stored, error) {
	status, err := q.Server.Read(ctx, bao.AnswerOnly)
	if err == nil && status.Digest != q.current.Digest {
		return q.write(ctx, q.record, q.current.list)
	}
	return stored{status, q.current.list}, err
}

// update stores the result of call in q.current. If the host may be checked, it repeats call during an outage.
func (q *request) update(ctx context.Context, call func() (stored, error)) error {
	giveUpAt := time.Now().Add(q.limits.outage)
	for {
		current, err := call()
		if err == nil {
			q.current = current
			q.record.MayBeChecked = current.mayBeChecked(q.record)
			return nil
		}
		if !q.record.MayBeChecked || isFinal(err) {
			return err
		}
		if time.Now().After(giveUpAt) || ctx.Err() != nil {
			return err
		}
		q.announce(fmt.Sprintf("cannot ask OpenBao; trying again for %g minutes", q.limits.outage.Minutes()), err.Error())
		if !sleep.For(ctx, q.limits.poll) {
			return err
		}
	}
}

func isFinal(err error) bool {
	if e, ok := errors.AsType[*bao.Error](err); ok {
		return e.Permanent() && e.Kind != bao.KindDenied // a new token may have other policies
	}
	return errors.Is(err, ErrExempt) || errors.As(err, new(FinalError))
}

// announce says what the hook waits for, unless it has just said so.
func (q *request) announce(message, reason string) {
	if q.waitingFor == message+reason {
		return
	}
	q.waitingFor = message + reason
	if reason == "" {
		q.Log.Info(message)
	} else {
		q.Log.Info(message, "reason", reason)
	}
}

func (q *request) subject() string {
	switch len(q.files) {
	case 0:
		return "the diverted or copied programs"
	case 1:
		return q.files[0].Name + " " + q.files[0].Version
	}
	return termsafe.Count(len(q.files), "package")
}

// detail returns the controller's reason for a delay, if it has given one.
func (q *request) detail() string {
	if q.current.Outage != "" || q.current.Answer == nil {
		return termsafe.Line(q.current.Outage)
	}
	return termsafe.Line(q.current.Answer.Detail)
}
