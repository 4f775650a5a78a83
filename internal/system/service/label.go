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

// A securityLabel is an SELinux context or an AppArmor profile, in the format that a thread writes
// to /proc/thread-self/attr/exec before it executes a program. An empty label leaves the choice to
// the system.
type securityLabel string

// label returns the SELinux or AppArmor label of p. It returns "" if that equals omen-agent's own
// label, which child processes inherit anyway.
func (p process) label() securityLabel {
	target, _ := os.ReadFile(p.procPath("attr/current")) //nolint:errcheck // the kernel may have no security module
	self, _ := os.ReadFile("/proc/self/attr/current")    //nolint:errcheck // the kernel may have no security module
	if string(target) == string(self) {
		return ""
	}
	return parseLabel(string(target), string(self))
}

// parseLabel converts the content of /proc/PID/attr/current into a label, which is empty for an
// unconfined process. For SELinux, it combines the target's type and range with omen-agent's own
// user and role, which omen-agent is not allowed to change.
func parseLabel(target, self string) securityLabel {
	target = strings.TrimRight(target, "\x00\n")
	if profile, _, ok := strings.Cut(target, " ("); ok {
		return securityLabel("exec " + profile)
	}
	// The three fields are the user, the role, and the type with its range.
	targetFields, selfFields := strings.SplitN(target, ":", 3), strings.SplitN(self, ":", 3)
	if len(targetFields) < 3 || len(selfFields) < 3 || strings.HasPrefix(targetFields[2], "unconfined_") {
		return ""
	}
	return securityLabel(selfFields[0] + ":" + selfFields[1] + ":" + targetFields[2])
}

// confine calls start on a thread that is set up so that the next executed program gets the label.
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
		return errhint.Errorf("let systemd start the service by setting unit in [certificate.service]", "restore the security label %s: %w", name, err)
	}
	return nil
}

// check returns an error if omen-agent is not allowed to start a program with this label.
func (l securityLabel) check() error { return l.confine(func() error { return nil }) }

// currentLabel returns the security label of the running service. If the service is not running, it
// returns the label that was saved when omen-agent stopped it.
//
// The label is read only from a trusted process, or from the process in the root-owned PID file.
// Another user's process could have chosen a more privileged label.
func (s *Process) currentLabel(running []process) securityLabel {
	mainProcess, _ := s.spec.fromPIDFile()
	for _, p := range running {
		// Read the label before checking the process, so that a process that exits in between is
		// not mistaken for unconfined.
		label := p.label()
		if _, _, err := p.trustedIDs(); (err == nil && p.pid == mainProcess.pid) || s.isTrusted(p) {
			return label
		}
	}
	return s.savedLabel()
}

func (s *Process) savedLabel() securityLabel {
	saved, _, _ := safefs.ReadFileChecked(s.labelPath(), maxRunRecordSize, checkRootOwned) //nolint:errcheck // no saved label means unconfined
	return securityLabel(saved)
}

// saveLabel stores a label until the next boot, so that the service can be started with it after a
// crash or a failed start.
func (s *Process) saveLabel(l securityLabel) error {
	if l == s.savedLabel() {
		return nil // already saved; a rollback must not need free space
	}
	if l == "" {
		return safefs.IgnoreNotExist(os.Remove(s.labelPath()))
	}
	if err := os.MkdirAll(filepath.Dir(s.labelPath()), 0o711); err != nil {
		return err
	}
	return safefs.WriteFile(s.labelPath(), []byte(l), 0o600)
}

// labelPath returns the path of the saved label. It is derived from the PID file rather than the
// start command, so that it does not change when the operator corrects the command.
func (s *Process) labelPath() string {
	return runPath(s.spec.Root, "start", []string{s.spec.PIDFile}) + ".label"
}

// writeAppArmorAttr writes an AppArmor attribute of the calling thread. It prefers the
// AppArmor-specific path, because other security modules may be active too.
func writeAppArmorAttr(attribute, text string) error {
	err := writeThreadAttr("apparmor/"+attribute, text)
	if errors.Is(err, fs.ErrNotExist) { // the AppArmor-specific path requires Linux 5.8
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
