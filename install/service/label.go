// SPDX-License-Identifier: Apache-2.0

package service

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/safefs"
)

// securityLabel is a domain of SELinux or a profile of AppArmor, as a process writes it for the next
// program that it executes; "" leaves that to the system.
type securityLabel string

// label returns what confines a process, if it is not what confines us: that is inherited.
func (p process) label() securityLabel {
	target, _ := os.ReadFile(p.procPath("attr/current")) //nolint:errcheck // this kernel has none
	self, _ := os.ReadFile("/proc/self/attr/current")    //nolint:errcheck // the same
	if string(target) == string(self) {
		return ""
	}
	return parseLabel(string(target), string(self))
}

// parseLabel turns /proc/PID/attr/current into a label; an unconfined process has none. For SELinux
// it combines the domain with our own user and role, which we may not change.
func parseLabel(target, self string) securityLabel {
	target = strings.TrimRight(target, "\x00\n")
	if profile, _, ok := strings.Cut(target, " ("); ok {
		return securityLabel("exec " + profile)
	}
	targetFields, selfFields := strings.SplitN(target, ":", 3), strings.SplitN(self, ":", 3) // user, role, type and range
	if len(targetFields) < 3 || len(selfFields) < 3 || strings.HasPrefix(targetFields[2], "unconfined_") {
		return ""
	}
	return securityLabel(selfFields[0] + ":" + selfFields[1] + ":" + targetFields[2])
}

// confine calls start so that the program that it executes gets the label.
func (l securityLabel) confine(start func() error) error {
	if l == "" {
		return start()
	}
	name, isProfile := strings.CutPrefix(string(l), "exec ")
	writeAttr := writeThreadAttr
	if isProfile {
		writeAttr = writeAppArmorAttr
	}
	if err := runInDisposableThread(func() error { return writeAttr("exec", string(l)) }, start); err != nil {
		return errhint.Errorf("have systemd start it: [certificate.service] unit = …", "as before in %s: %w", name, err)
	}
	return nil
}

// check returns an error if we may not give a program the label.
func (l securityLabel) check() error { return l.confine(func() error { return nil }) }

// currentLabel returns the label of the running service, else the one that it had when we stopped it. A
// process must be trusted or in root's pid file: another user could choose a label with more rights.
func (s *Process) currentLabel(running []process) securityLabel {
	mainProcess, _ := s.spec.fromPIDFile()
	for _, p := range running {
		label := p.label() // read first: a process that ends now must not pass for unconfined
		if _, _, err := p.owner(); err == nil && p.pid == mainProcess.pid || s.trusts(p) {
			return label
		}
	}
	return s.savedLabel()
}

func (s *Process) savedLabel() securityLabel {
	saved, _, _ := safefs.ReadVetted(s.labelPath(), maxRunRecordSize, checkRootOwned) //nolint:errcheck // it was unconfined
	return securityLabel(saved)
}

// saveLabel keeps a label until the next boot, for a later start after a crash or a failed start.
func (s *Process) saveLabel(l securityLabel) error {
	if l == s.savedLabel() {
		return nil // a rollback must not need space
	}
	if l == "" {
		return safefs.IgnoreAbsent(os.Remove(s.labelPath()))
	}
	if err := os.MkdirAll(filepath.Dir(s.labelPath()), 0o711); err != nil {
		return err
	}
	return safefs.WriteFile(s.labelPath(), []byte(l), 0o600)
}

// labelPath depends on the pid file, which stays the same when a wrong command is corrected.
func (s *Process) labelPath() string {
	return runPath(s.spec.Root, "start", []string{s.spec.PIDFile}) + ".label"
}

// writeAppArmorAttr writes an attribute of this thread for AppArmor, which may not be the only module.
func writeAppArmorAttr(attribute, text string) error {
	err := writeThreadAttr("apparmor/"+attribute, text)
	if errors.Is(err, fs.ErrNotExist) { // before Linux 5.8
		err = writeThreadAttr(attribute, text)
	}
	return err
}

func writeThreadAttr(attribute, text string) error {
	file, err := os.OpenFile("/proc/thread-self/attr/"+attribute, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	defer file.Close()
	_, err = file.WriteString(text)
	return err
}
