// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"funlab.casa/omen/install"
	"funlab.casa/omen/install/service"
	"funlab.casa/omen/internal/shared/alarm"
	"funlab.casa/omen/internal/util/termsafe"
)

// assess adds the alarms that follow from f to those that follow from the files. The status, the
// metrics, the alarm command and the report all show its result. The rules perform no I/O.
func (s *State) assess(f *facts) {
	for _, rule := range []func(*facts){
		s.assessServices, s.assessUnsealing, s.assessTPM, s.assessCheckIn, s.assessLocalChecks,
	} {
		rule(f)
	}
}

func (s *State) assessServices(f *facts) {
	for _, err := range f.unknown {
		s.raise(AlarmNotServed, alarm.Warning, "", err.Error())
	}
	for _, c := range s.Certificates {
		s.AddAlarm(serviceAlarm(c, f.services[c.Name], s.isReloadRunning(c)))
	}
}

func (s *State) isReloadRunning(c Certificate) bool {
	return slices.ContainsFunc(s.Sets, func(set SetState) bool {
		return set.Reloading != nil && !set.ReloadEnded && slices.Contains(set.set.names(), c.Name)
	})
}

// serviceAlarm returns the zero Alarm if the service is well.
func serviceAlarm(c Certificate, f serviceFacts, isReloading bool) Alarm {
	level := alarm.Warning
	if isReloading { // the service is about to load its certificate
		level = alarm.Info
	}
	switch {
	case f.settling:
	case f.unit.Active == "failed":
		return Alarm{AlarmNotServed, level, c.Name, fmt.Sprintf("%s has failed (%s). To see why, run: %s",
			f.unit.Name, f.unit.Result, termsafe.Command("journalctl", "-u", f.unit.Name))}
	case f.probe == nil:
	case f.probe.PortClosed() && IsStopped(f.unit):
		return Alarm{AlarmStopped, alarm.Info, c.Name, f.unit.Name + " is not running, because it was stopped or never started"}
	case f.probe.Err != nil:
		return Alarm{AlarmNotServed, level, c.Name, f.probe.Err.Error()}
	case f.probe.Warning != "":
		return Alarm{AlarmNotServed, level, c.Name, f.probe.Warning}
	}
	return Alarm{}
}

// IsStopped reports whether a unit exists, and is neither running nor failed.
func IsStopped(unit service.State) bool { return unit.Active == "inactive" && unit.Load != "not-found" }

// assessUnsealing finds sealed keys and secrets that work now, but could not be unsealed after a reboot.
func (s *State) assessUnsealing(f *facts) {
	const consequence = ` cannot be unsealed after a reboot: %v; run "omen-agent renew"`
	for _, c := range s.Certificates {
		if c.KeyPlace == install.KeySealed && f.rootErr != nil {
			s.raise(AlarmKey, alarm.Warning, c.Name, fmt.Sprintf("its key"+consequence, f.rootErr))
		}
	}
	for _, secret := range s.Secrets {
		if len(secret.Keys) == 0 || secret.Failure != nil && !secret.Transient { // a failed secret already has an alarm
			continue
		}
		if err := cmp.Or(f.copyErrs[secret.Name], f.rootErr); err != nil {
			s.raise(AlarmSecret, alarm.Warning, "", fmt.Sprintf("secret %s"+consequence, secret.Name, err))
		}
	}
}

func (s *State) assessTPM(*facts) {
	tpm := s.saved.TPM
	if tpm.LockedOut {
		s.raise(AlarmLockout, alarm.Warning, "", "the TPM is locked out after too many failed authorizations")
	}
	if tpm.Fault != "" {
		s.raise(AlarmSetup, alarm.Warning, "", tpm.Fault)
	}
}

// checkInGracePeriod keeps a short outage of OpenBao from running the alarm command on every host.
const checkInGracePeriod = time.Hour

func (s *State) assessCheckIn(*facts) {
	if failure := s.saved.CheckInFailure; failure.Message != "" {
		level := alarm.Info
		if s.Time.Sub(failure.Since) >= checkInGracePeriod {
			level = alarm.Warning
		}
		s.raise(AlarmCheckIn, level, "", "cannot check in with OpenBao: "+failure.Message)
	}
	for _, c := range s.Certificates {
		if c.revoked {
			s.raise(AlarmRevoked, alarm.Warning, c.Name, "OpenBao has revoked the certificate")
		}
	}
}

func (s *State) assessLocalChecks(f *facts) {
	for _, found := range f.local {
		s.AddAlarm(found)
	}
}
