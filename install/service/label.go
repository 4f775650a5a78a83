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

// label is a domain of SELinux or a profile of AppArmor, as a process writes it for the next
// program that it executes; "" leaves that to the system.
type label string

// label returns what confines a process, if it is not what confines us: that is inherited.
func (p process) label() label {
	its, _ := os.ReadFile(p.file("attr/current"))     //nolint:errcheck // this kernel has none
	ours, _ := os.ReadFile("/proc/self/attr/current") //nolint:errcheck // the same
	if string(its) == string(ours) {
		return ""
	}
	return labelFrom(string(its), string(ours))
}

// labelFrom turns /proc/PID/attr/current into a label; an unconfined process has none. For SELinux
// it combines the domain with our own user and role, which we may not change.
func labelFrom(its, ours string) label {
	its = strings.TrimRight(its, "\x00\n")
	if profile, _, is := strings.Cut(its, " ("); is {
		return label("exec " + profile)
	}
	domain, own := strings.SplitN(its, ":", 3), strings.SplitN(ours, ":", 3) // user, role, type and range
	if len(domain) < 3 || len(own) < 3 || strings.HasPrefix(domain[2], "unconfined_") {
		return ""
	}
	return label(own[0] + ":" + own[1] + ":" + domain[2])
}

// confine calls start so that the program that it executes gets the label.
func (l label) confine(start func() error) error {
	if l == "" {
		return start()
	}
	name, isProfile := strings.CutPrefix(string(l), "exec ")
	tell := tellThread
	if isProfile {
		tell = tellAppArmor
	}
	if err := inThread(func() error { return tell("exec", string(l)) }, start); err != nil {
		return errhint.Errorf("have systemd start it: [certificate.service] unit = …", "as before in %s: %w", name, err)
	}
	return nil
}

// check returns an error if we may not give a program the label.
func (l label) check() error { return l.confine(func() error { return nil }) }

// label returns the label of the running service, else the one that it had when we stopped it. A
// process must be trusted or in root's pid file: another user could choose a label with more rights.
func (s *Process) label(running []process) label {
	known, _ := s.spec.fromPIDFile()
	for _, p := range running {
		found := p.label() // read first: a process that ends now must not pass for unconfined
		if _, _, err := p.owner(); err == nil && p.pid == known.pid || s.trusts(p) {
			return found
		}
	}
	return s.savedLabel()
}

func (s *Process) savedLabel() label {
	saved, _, _ := safefs.ReadVetted(s.labelPath(), maxRun, onlyRootWrites) //nolint:errcheck // it was unconfined
	return label(saved)
}

// saveLabel keeps a label until the next boot, for a later start after a crash or a failed start.
func (s *Process) saveLabel(l label) error {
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

// tellAppArmor writes an attribute of this thread for AppArmor, which may not be the only module.
func tellAppArmor(attribute, text string) error {
	err := tellThread("apparmor/"+attribute, text)
	if errors.Is(err, fs.ErrNotExist) { // before Linux 5.8
		err = tellThread(attribute, text)
	}
	return err
}

func tellThread(attribute, text string) error {
	file, err := os.OpenFile("/proc/thread-self/attr/"+attribute, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	defer file.Close()
	_, err = file.WriteString(text)
	return err
}
