// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"context"
	"errors"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/host/aptgate"
	"funlab.casa/omen/internal/host/bao"
	"funlab.casa/omen/internal/host/programfiles"
	"funlab.casa/omen/internal/host/step"
	"funlab.casa/omen/internal/shared/alarm"
	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/shared/report"
	"funlab.casa/omen/internal/system/service"
)

// programsRecord holds what the last login has shown about the host's attest_programs.
type programsRecord struct {
	AttestsPrograms bool   `json:"attests_programs,omitempty"`
	ProgramsFault   string `json:"programs_fault,omitempty"` // why the files could not be installed or removed
}

// AttestsPrograms reports whether the host had attest_programs at its last login.
func (a *Agent) AttestsPrograms() bool { return a.loadState().AttestsPrograms }

// followProgramsSetting installs or removes the files for attest_programs after a login with the host's own
// role. A failed login changes nothing, unless OpenBao says that it has no such host.
func (a *Agent) followProgramsSetting(session *bao.Session, loginErr error) {
	isSettingKnown := loginErr == nil || IsRemoved(loginErr)
	if a.tpm.LookOnly || !isSettingKnown {
		return
	}
	hasSetting := loginErr == nil && session.Metadata[keylimestate.ProgramsMetadata] != ""
	a.syncProgramFiles(hasSetting)
}

// IsRemoved reports whether a login has failed because OpenBao has no record of this host.
func IsRemoved(loginErr error) bool {
	rule := step.RuleOf(loginErr)
	refusal, isRefusal := errors.AsType[*bao.Error](loginErr)
	isBanned := isRefusal && refusal.IsBanned()
	return isBanned || rule == attest.RuleHostUnknown || rule == attest.RulePending
}

// syncProgramFiles saves a failure instead of returning it, because that must not stop a renewal.
func (a *Agent) syncProgramFiles(isWanted bool) {
	sync := programfiles.RemoveHooks
	if isWanted {
		sync = programfiles.Install
	}
	record := programsRecord{AttestsPrograms: isWanted}
	if err := sync(a.loginFilesRoot); err != nil {
		record.ProgramsFault = err.Error()
	}
	previous := a.loadState().programsRecord
	if record.AttestsPrograms != previous.AttestsPrograms {
		a.log.Info("the host's attest_programs has changed", "attest_programs", isWanted)
	}
	if previous.AttestsPrograms && !isWanted {
		if err := aptgate.Reset(a.root()); err != nil {
			a.log.Warn("cannot delete the state of apt's hook", "error", err)
		}
	}
	if record != previous {
		a.saveCheckInNews(func(saved *stateFile) { saved.programsRecord = record })
	}
}

// observeProgramFiles adds the state of a host with attest_programs to s, and returns the reason for
// [report.ProgramsFailed].
func (a *Agent) observeProgramFiles(ctx context.Context, s *State) (err error) {
	if fault := s.saved.ProgramsFault; fault != "" {
		s.programs = report.ProgramsFailed
		return errors.New(fault)
	}
	if !s.saved.AttestsPrograms {
		return nil
	}
	s.programs, err = programfiles.Inspect(a.root(), func() (string, error) {
		states, err := service.States(ctx, []string{programfiles.PolicyUnit})
		if len(states) == 0 {
			return "", err
		}
		return states[0].Active, err
	})
	if s.programs == report.ProgramsMeasured || s.programs == report.ProgramsSitePolicy {
		s.imaGap = a.observeIMAGap()
	}
	return err
}

func (a *Agent) observeIMAGap() report.IMAGap {
	gap := programfiles.FindGap(a.root())
	if a.tpm.LookOnly {
		return gap
	}
	if err := programfiles.RecordGap(a.root(), gap); err != nil {
		a.log.Debug("cannot record what the IMA policy exempts", "error", err)
	}
	return gap
}

func (s *State) assessProgramFiles(f *facts) {
	if f.programFilesErr != nil {
		s.raise(AlarmSetup, alarm.Warning, "", "the files for attest_programs are not as they should be: "+f.programFilesErr.Error()+
			"; omen-agent tries again at its next login")
	}
	if s.programs == report.ProgramsNoApt {
		s.Warnings = appendUnique(s.Warnings, "Keylime cannot check this host's programs, because attest_programs needs apt")
	}
}
