// SPDX-License-Identifier: Apache-2.0

package install

import (
	"context"
	"crypto/x509"
	"errors"
	"io"
	"math/big"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"funlab.casa/omen/internal/install/fileset"
	"funlab.casa/omen/internal/install/record"
	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/keypair"
	"funlab.casa/omen/internal/system/probe"
	"funlab.casa/omen/internal/system/service"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testca"
	"funlab.casa/omen/internal/util/safefs"
)

var errController = errors.New("the service manager failed")

// recordingController is a fake controller that records what it is asked to do to its service.
type recordingController struct {
	service.Untouched
	activity           service.Activity
	startedAfterSwitch bool
	startedAt          time.Time
	afterAction        func()
	actions            []string

	statusErr, aliveErr, sinceErr, startedErr, startableErr, actionErr error
}

func (r *recordingController) act(ctx context.Context, action string) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	r.actions = append(r.actions, action)
	if r.afterAction != nil {
		r.afterAction()
	}
	return r.actionErr
}

func (r *recordingController) Restart(ctx context.Context) error { return r.act(ctx, "restart") }
func (r *recordingController) Restore(ctx context.Context) error { return r.act(ctx, "restore") }
func (r *recordingController) Stop(ctx context.Context) error    { return r.act(ctx, "stop") }
func (r *recordingController) Alive(context.Context) error       { return r.aliveErr }

func (r *recordingController) Reload(ctx context.Context, _ service.Reload) error {
	return r.act(ctx, "reload")
}

func (r *recordingController) Startable(context.Context, []string) error { return r.startableErr }

func (r *recordingController) Since(context.Context) (time.Time, error) {
	return r.startedAt, r.sinceErr
}

func (r *recordingController) Started(context.Context, service.MonotonicTime) (bool, error) {
	return r.startedAfterSwitch, r.startedErr
}

func (r *recordingController) Status(context.Context) (service.Status, error) {
	return service.Status{Activity: r.activity}, r.statusErr
}

// A serviceFixture is a change on a host with one running service, which has no port.
type serviceFixture struct {
	*recordingController
	hs     *hostState
	change *change
	svc    *managedService
}

// newServiceFixture returns a fixture with an empty store. Its change modifies no file.
func newServiceFixture(t *testing.T) *serviceFixture {
	files := []safefs.File{{Name: "web.crt"}, {Name: "web.key"}, {Name: "ca.crt"}}
	hs := newHostState(&Installer{Root: t.TempDir(), Set: Set{Name: "web", Folder: "/etc/web/omen"}})
	must.OK(t, os.MkdirAll(filepath.Join(hs.config.Root, webStoreDir), 0o755))
	must.OK(t, hs.openStore())
	t.Cleanup(hs.store.Close)
	hs.current = snapshot{number: 1, managed: true, files: files}
	hs.lastVerified = hs.current
	hs.generalMember = &member{item: Item{Name: "web"}, profile: keylime.Profile{Name: General, Component: "web"}}
	hs.members = []*member{hs.generalMember}
	return addRecordingService(hs, &change{next: snapshot{number: 2, managed: true, files: slices.Clone(files)}, isNewGeneration: true, switchedAt: 1})
}

// addRecordingService adds a running service that reads the certificate "web".
func addRecordingService(hs *hostState, c *change) *serviceFixture {
	controller := &recordingController{activity: service.Running, sinceErr: errController}
	svc := &managedService{certName: "web", members: hs.members, profile: hs.generalMember.profile, controller: controller, action: ActRestart}
	svc.initialState.status.Activity = service.Running
	hs.generalMember.service = svc
	hs.services = []*managedService{svc}
	c.toRestart = hs.services
	return &serviceFixture{controller, hs, c, svc}
}

// A serviceEdit changes one input of a serviceFixture.
type serviceEdit func(*serviceFixture)

func combined(edits ...serviceEdit) serviceEdit {
	return func(f *serviceFixture) {
		for _, edit := range edits {
			edit(f)
		}
	}
}

func unchanged(*serviceFixture)           {}
func reloadable(f *serviceFixture)        { f.svc.action = ActReload }
func failingAction(f *serviceFixture)     { f.actionErr = errController }
func exited(f *serviceFixture)            { f.aliveErr = service.ErrNotRunning }
func stoppedNow(f *serviceFixture)        { f.activity = service.Stopped }
func stoppedBefore(f *serviceFixture)     { f.svc.initialState.status.Activity = service.Stopped }
func unobservable(f *serviceFixture)      { f.svc.initialState.status.Activity = service.Unknown }
func closedPort(f *serviceFixture)        { f.svc.initialState.portClosed = true }
func fromOriginalFiles(f *serviceFixture) { f.hs.current.managed = false }
func toOriginalFiles(f *serviceFixture)   { f.change.next.managed = false }
func asRegistrar(f *serviceFixture)       { f.svc.profile.Name = keylime.Registrar }
func startAttestation(f *serviceFixture)  { f.hs.config.StartAttestation = true }

func attestingRegistrar(f *serviceFixture) {
	asRegistrar(f)
	f.hs.config.Attestation.Registrar = "registrar.example.test"
}

// A serviceCase expects a space-separated list of actions on the service.
type serviceCase struct {
	edit        serviceEdit
	wantActions string
	wantErr     bool
}

func (tc serviceCase) check(t *testing.T, f *serviceFixture, err error) {
	t.Helper()
	if got := strings.Join(f.actions, " "); got != tc.wantActions || (err != nil) != tc.wantErr {
		t.Errorf("got actions %q and error %v, want %q and an error: %t", got, err, tc.wantActions, tc.wantErr)
	}
}

// runServiceCases calls act for each case, with a fake clock.
func runServiceCases(t *testing.T, act func(context.Context, *serviceFixture) error, cases map[string]serviceCase) {
	for name, tc := range cases {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newServiceFixture(t)
				tc.edit(f)
				err := act(t.Context(), f)
				tc.check(t, f, err)
			})
		})
	}
}

func TestServiceRestartsOnlyForItsOwnChanges(t *testing.T) {
	root := testca.NewRootOnly(t, "Root").RootPEM
	settings := func(component string, changed bool) serviceEdit {
		return func(f *serviceFixture) {
			f.change.settingChanges = []keylime.Change{{Component: component, Changed: changed}}
		}
	}
	uuid := func(profile string) serviceEdit {
		return func(f *serviceFixture) {
			f.change.uuidDropIn = &keylime.DropIn{Profile: keylime.Profile{Name: profile}}
		}
	}
	interrupted := func(profile string) serviceEdit {
		return func(f *serviceFixture) { f.hs.journal = &record.Journal{Services: []string{profile}} }
	}
	for name, tc := range map[string]struct {
		edit serviceEdit
		want bool
	}{
		"nothing new":               {unchanged, false},
		"issued certificate":        {func(f *serviceFixture) { f.hs.generalMember.newKeyPair = &keypair.Pair{} }, true},
		"other certificate":         {func(f *serviceFixture) { f.change.next.files[0].Content = root }, true},
		"other key":                 {func(f *serviceFixture) { f.change.next.files[1].Content = []byte("key") }, true},
		"other CAs":                 {func(f *serviceFixture) { f.change.next.files[2] = fileset.PublicFile(f.svc.profile.Bundle(), root) }, true},
		"new settings":              {settings("web", true), true},
		"same settings":             {settings("web", false), false},
		"other service's settings":  {settings("tenant", true), false},
		"new UUID":                  {uuid(General), true},
		"other service's UUID":      {uuid(keylime.Agent), false},
		"interrupted":               {interrupted(General), true},
		"other service interrupted": {interrupted(keylime.Agent), false},
		"corrupt journal":           {func(f *serviceFixture) { f.hs.journalCorrupt = true }, true},
		"needed for attestation":    {combined(startAttestation, attestingRegistrar, stoppedBefore), true},
		"no start requested":        {combined(attestingRegistrar, stoppedBefore), false},
		"not part of attestation":   {combined(startAttestation, stoppedBefore), false},
		"already attesting":         {combined(startAttestation, attestingRegistrar), false},
	} {
		f := newServiceFixture(t)
		tc.edit(f)
		if got := mustRestart(t.Context(), f.hs, f.change, f.svc, f.hs.current.files); got != tc.want {
			t.Errorf("%s: restart: %t, want %t", name, got, tc.want)
		}
	}
}

func TestServiceOlderThanItsCertificateRestarts(t *testing.T) {
	h := newTestHost(t)
	must.OK(t, h.renew(h.webItem()))
	store := h.openState().store
	unstartable := func(f *serviceFixture) { f.startableErr = errController }
	for name, tc := range map[string]struct {
		edit                   serviceEdit
		wantRestart, wantStale bool
	}{
		"started earlier":        {unchanged, true, true},
		"started later":          {func(f *serviceFixture) { f.startedAt = time.Now().Add(time.Hour) }, false, false},
		"unknown start time":     {func(f *serviceFixture) { f.sinceErr = errController }, false, false},
		"reloads":                {reloadable, false, false},
		"watches its files":      {func(f *serviceFixture) { f.svc.action = ActNone }, false, false},
		"return to a generation": {func(f *serviceFixture) { f.change.isNewGeneration = false }, false, true},
		"original files":         {fromOriginalFiles, false, true},
		"cannot start":           {unstartable, true, false},
		"Keylime cannot start":   {combined(asRegistrar, unstartable), true, true},
	} {
		f := newServiceFixture(t)
		f.hs.store = store
		f.sinceErr = nil
		tc.edit(f)
		restart := mustRestart(t.Context(), f.hs, f.change, f.svc, f.hs.current.files)
		stale := staleCertificates(t.Context(), f.hs, f.hs.config.Log)
		if restart != tc.wantRestart || (len(stale) > 0) != tc.wantStale {
			t.Errorf("%s: restart: %t, stale: %v", name, restart, stale)
		}
	}
}

func TestRestartRespectsStateOfService(t *testing.T) {
	restart := func(ctx context.Context, f *serviceFixture) error {
		_, _, err := restartService(ctx, f.hs, f.change, f.svc)
		return err
	}
	canceled := func(f *serviceFixture) { f.actionErr = service.ErrCanceled }
	stoppedDuringJob := func(f *serviceFixture) { f.afterAction = func() { stoppedNow(f) } }
	started := func(f *serviceFixture) { f.startedAfterSwitch = true }
	failed := func(f *serviceFixture) { f.svc.initialState.status.Activity = service.Failed }
	enabled := func(f *serviceFixture) { f.svc.initialState.status.Enabled = true }
	runServiceCases(t, restart, map[string]serviceCase{
		"running":                     {unchanged, "restart", false},
		"reloadable":                  {reloadable, "reload", false},
		"stopped":                     {combined(stoppedBefore, enabled), "", false},
		"failed":                      {combined(failed, enabled), "restart", false},
		"failed and disabled":         {failed, "", false},
		"stopped meanwhile":           {stoppedNow, "", false},
		"status unreadable":           {combined(stoppedNow, func(f *serviceFixture) { f.statusErr = errController }), "restart", false},
		"first certificate":           {combined(stoppedBefore, stoppedNow, fromOriginalFiles), "restart", false},
		"first start fails":           {combined(stoppedBefore, fromOriginalFiles, failingAction), "restart", false},
		"Keylime's first start fails": {combined(asRegistrar, stoppedBefore, fromOriginalFiles, failingAction), "restart", true},
		"needed for attestation":      {combined(startAttestation, attestingRegistrar, stoppedBefore), "restart", false},
		"only the port is known":      {unobservable, "restart", false},
		"that port is closed":         {combined(unobservable, closedPort), "", false},
		"blocked":                     {func(f *serviceFixture) { f.change.restartBlocked = map[*managedService]error{f.svc: errController} }, "", false},
		"started after the switch":    {started, "", false},
		"time of the switch unknown":  {combined(started, func(f *serviceFixture) { f.change.switchedAt = 0 }), "restart", false},
		"start job unreadable":        {func(f *serviceFixture) { f.startedErr = errController }, "", true},
		"job fails":                   {combined(failingAction, stoppedDuringJob), "restart", true},
		"job canceled by a stop":      {combined(canceled, stoppedDuringJob), "restart", false},
		"job canceled otherwise":      {canceled, "restart", true},
		"exits":                       {exited, "restart", true},
		"no wait for original files":  {combined(exited, toOriginalFiles), "restart", false},
	})
}

func TestUnitIsReloadedOnceForAllItsCertificates(t *testing.T) {
	withHook := func(f *serviceFixture) { f.svc.reload.Command = []string{"/bin/hook"} }
	started := func(f *serviceFixture) { f.startedAfterSwitch = true }
	for name, tc := range map[string]struct {
		first, others serviceEdit
		want          int
	}{
		"own reload":             {unchanged, unchanged, 1},
		"hooks":                  {withHook, withHook, 16},
		"a hook comes first":     {withHook, unchanged, 2},
		"hooks follow":           {unchanged, withHook, 16},
		"the first reload fails": {failingAction, unchanged, 2},

		"started after all switches":   {started, started, 0},
		"started between two switches": {started, unchanged, 1},
	} {
		scheduler := newRestartScheduler(time.Hour)
		reloads := 0
		for i := range 16 {
			f := newServiceFixture(t)
			f.change.scheduler = scheduler
			reloadable(f)
			if i == 0 {
				tc.first(f)
			} else {
				tc.others(f)
			}
			// A rollback reloads only the services that count as restarted.
			if restarted, _, _ := restartService(t.Context(), f.hs, f.change, f.svc); !restarted {
				t.Errorf("%s: certificate %d does not count as loaded", name, i)
			}
			reloads += len(f.actions)
		}
		if reloads != tc.want {
			t.Errorf("%s: got %d reloads, want %d", name, reloads, tc.want)
		}
	}
}

func TestServiceThatCannotStartIsNotRestarted(t *testing.T) {
	plan := func(ctx context.Context, f *serviceFixture) (err error) {
		if f.change.restartBlocked, err = checkRestarts(ctx, f.hs, f.change); err != nil {
			return err
		}
		_, _, err = restartService(ctx, f.hs, f.change, f.svc)
		return err
	}
	broken := func(f *serviceFixture) { f.startableErr = service.ErrCannotStart }
	held := func(f *serviceFixture) { f.startableErr = heldUnitError{} }
	runServiceCases(t, plan, map[string]serviceCase{
		"startable":                 {unchanged, "restart", false},
		"broken":                    {broken, "", true},
		"broken and stopped":        {combined(broken, stoppedBefore), "", false},
		"return to original files":  {combined(broken, toOriginalFiles), "restart", false},
		"held":                      {held, "", false},
		"held and unable to reload": {combined(held, reloadable), "", false},
		"held Keylime service":      {combined(held, asRegistrar), "", true},
		"missing reload command":    {func(f *serviceFixture) { f.svc.reload.Command = []string{f.hs.config.Root + "/missing"} }, "", true},
	})
}

// heldUnitError matches [service.HeldError], whose cause only package service can set.
type heldUnitError struct{}

func (heldUnitError) Error() string { return "the unit refuses manual starts" }

func (heldUnitError) As(target any) bool {
	_, ok := target.(*service.HeldError)
	return ok
}

func TestOnlyServiceLeftDownByRollbackIsStarted(t *testing.T) {
	restart := func(ctx context.Context, f *serviceFixture) error { return restartIfDown(ctx, f.hs, f.svc) }
	down := func(edit serviceEdit) serviceEdit {
		return func(f *serviceFixture) {
			f.hs.journal = &record.Journal{From: 1, To: 2, Services: []string{General}}
			stoppedNow(f)
			edit(f)
		}
	}
	runServiceCases(t, restart, map[string]serviceCase{
		"stopped":            {down(unchanged), "restart", false},
		"failed":             {down(func(f *serviceFixture) { f.activity = service.Failed }), "restart", false},
		"running again":      {down(func(f *serviceFixture) { f.activity = service.Running }), "", false},
		"status unreadable":  {down(func(f *serviceFixture) { f.statusErr = errController }), "", true},
		"exits again":        {down(exited), "restart", true},
		"no journal":         {stoppedNow, "", false},
		"not in the journal": {down(asRegistrar), "", false},
		"not rolled back":    {down(func(f *serviceFixture) { f.hs.current.number = 2 }), "", false},
		"reload pending":     {down(func(f *serviceFixture) { f.hs.journal.Reload = &record.Reload{} }), "", false},
		"nothing installed":  {down(func(f *serviceFixture) { f.hs.current.number, f.hs.journal.From = record.None, record.None }), "", false},
	})
}

func TestRollbackRestoresStateOfService(t *testing.T) {
	restore := func(ctx context.Context, f *serviceFixture) error {
		return restoreService(ctx, f.hs, f.change, f.svc, f.hs.current)
	}
	runServiceCases(t, restore, map[string]serviceCase{
		"running":                   {unchanged, "restore", false},
		"reloadable":                {reloadable, "reload", false},
		"stopped":                   {combined(reloadable, stoppedBefore, exited), "restore", false},
		"restart fails":             {failingAction, "restore", true},
		"survives a failed reload":  {combined(reloadable, failingAction), "reload", false},
		"exits at a failed reload":  {combined(reloadable, failingAction, exited), "reload", true},
		"reload still running":      {combined(reloadable, func(f *serviceFixture) { f.actionErr = &service.UnfinishedError{} }), "reload", true},
		"exits with original files": {combined(asRegistrar, fromOriginalFiles, exited), "restore", true},
		"had no certificate":        {combined(asRegistrar, func(f *serviceFixture) { f.hs.current.files = nil }), "restore", false},
	})
}

func TestUninstallRestoresStateOfService(t *testing.T) {
	restore := func(ctx context.Context, f *serviceFixture) error {
		return new(Uninstalled).restoreService(ctx, f.hs, f.hs.generalMember)
	}
	adopted := func(f *serviceFixture) { f.hs.original = &record.Original{Folder: &record.OriginalDir{}} }
	registrar := func(ran bool) serviceEdit {
		return func(f *serviceFixture) {
			asRegistrar(f)
			f.hs.original = &record.Original{Services: []record.Service{{Profile: keylime.Registrar, Ran: ran}}}
		}
	}
	runServiceCases(t, restore, map[string]serviceCase{
		"original files":          {adopted, "restart", false},
		"no original files":       {func(f *serviceFixture) { f.hs.original = &record.Original{} }, "", false},
		"stopped":                 {combined(adopted, exited), "", false},
		"not found":               {combined(adopted, func(f *serviceFixture) { f.hs.generalMember.serviceErr = service.ErrNotFound }), "", false},
		"watches its files":       {combined(adopted, func(f *serviceFixture) { f.svc.action = ActNone }), "", false},
		"restart fails":           {combined(adopted, failingAction), "restart", true},
		"reload still running":    {combined(adopted, reloadable, func(f *serviceFixture) { f.actionErr = &service.UnfinishedError{} }), "reload", false},
		"Keylime never installed": {asRegistrar, "", false},
		"Keylime was running":     {registrar(true), "restart", false},
		"Keylime was stopped":     {registrar(false), "stop", false},
		"Keylime's restart fails": {combined(registrar(true), failingAction), "restart", true},
	})
}

func TestExitedServiceFailsVerificationUnlessAlreadyDown(t *testing.T) {
	verify := func(ctx context.Context, f *serviceFixture) error {
		f.change.restarted = f.hs.services
		return verifyServices(ctx, f.hs, f.change)
	}
	unverified := func(f *serviceFixture) { f.change.unverified = []UnverifiedCertificate{{Certificate: "web"}} }
	runServiceCases(t, verify, map[string]serviceCase{
		"running":        {edit: unchanged},
		"exited":         {edit: exited, wantErr: true},
		"unverified":     {edit: combined(exited, unverified), wantErr: true},
		"already down":   {edit: combined(exited, unverified, stoppedBefore)},
		"original files": {edit: combined(exited, toOriginalFiles, stoppedBefore), wantErr: true},
	})
}

func TestOnlyNewProbeFailureIsRegression(t *testing.T) {
	running := service.Status{Activity: service.Running}
	refused := &net.OpError{Op: "dial", Err: syscall.ECONNREFUSED}
	expired := &x509.Certificate{SerialNumber: big.NewInt(1), NotAfter: time.Now().Add(-time.Hour)}
	valid := &x509.Certificate{SerialNumber: big.NewInt(2), NotAfter: time.Now().Add(time.Hour)}
	for name, tc := range map[string]struct {
		before                  serviceObservation
		err                     error
		readsManagedFiles, want bool
	}{
		"exited":                 {serviceObservation{status: running, portClosed: true}, service.ErrNotRunning, false, true},
		"was not running":        {serviceObservation{portClosed: true}, service.ErrNotRunning, false, false},
		"keeps the old files":    {serviceObservation{}, &probe.WrongLeafError{}, true, true},
		"reads other files":      {serviceObservation{leaf: &x509.Certificate{}}, &probe.WrongLeafError{}, false, false},
		"stopped listening":      {serviceObservation{status: running}, refused, false, true},
		"never listened":         {serviceObservation{status: running, portClosed: true}, refused, false, false},
		"handshake broke":        {serviceObservation{leaf: &x509.Certificate{}}, io.EOF, false, true},
		"handshake never worked": {serviceObservation{}, io.EOF, false, false},

		"keeps a valid certificate":         {serviceObservation{leaf: valid}, &probe.WrongLeafError{Served: probe.Serial(valid)}, true, true},
		"keeps an expired certificate":      {serviceObservation{leaf: expired}, &probe.WrongLeafError{Served: probe.Serial(expired)}, true, false},
		"expired, then a third certificate": {serviceObservation{leaf: expired}, &probe.WrongLeafError{Served: probe.Serial(valid)}, true, true},
	} {
		if got := tc.before.isRegression(tc.err, tc.readsManagedFiles); got != tc.want {
			t.Errorf("%s: got %t, want %t", name, got, tc.want)
		}
	}
}

func TestSharedServiceIsNeverRestartedConcurrently(t *testing.T) {
	for sets, wantYield := range map[int]bool{1: true, 2: false} {
		synctest.Test(t, func(t *testing.T) {
			f := newServiceFixture(t)
			scheduler := newRestartScheduler(0)
			scheduler.register(slices.Repeat(f.hs.services, sets))
			scheduler.turn.take()
			reclaim := scheduler.yieldIfSlow(f.svc)
			synctest.Wait()
			if yielded := len(scheduler.turn.taken) == 0; yielded != wantYield {
				t.Errorf("%d sets: yielded: %t", sets, yielded)
			}
			reclaim()
		})
	}
}
