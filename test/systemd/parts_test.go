// SPDX-License-Identifier: Apache-2.0

//go:build long

package systemd

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"syscall"
	"time"

	"funlab.casa/omen/internal/host/daemon"
)

// scratchDir is where parts and tests leave word for each other.
const scratchDir = "/run/omen-test"

// helperPrograms are what this binary is under other names. Units of the tests start them by a
// path from part.
var helperPrograms = map[string]func([]string) error{
	"fail-once":  failOnce,
	"fail-until": failUntil,
	"hang-once":  hangOnce,
	"witness":    func([]string) error { return spawnDetached("witnessing") },
	"witnessing": logSignals,
	"stubborn":   func([]string) error { return spawnDetached("deaf") },
	"deaf":       ignoreSIGTERM,
	"extends":    extendStopTimeout,
	"serves":     serveTLS,
}

// helperPath is the path of a part inside.
func helperPath(name string) string { return filepath.Join(filepath.Dir(testBinary), name) }

// flagFile is the file that makes fail-once and hang-once do it, and fail-until not.
var flagFile = filepath.Join(scratchDir, "flag")

// consumeFlagFile reports whether the flag was up, and takes it down.
func consumeFlagFile() bool { return os.Remove(flagFile) == nil }

// failOnce ends with an error when the flag is up; else it becomes the command
// that it was given, if any.
func failOnce(command []string) error {
	if consumeFlagFile() {
		return errors.New("this start fails")
	}
	if len(command) == 0 {
		return nil
	}
	return syscall.Exec(command[0], command, os.Environ())
}

// failUntil ends with an error until the flag is up; then it becomes the command that it
// was given.
func failUntil(command []string) error {
	if _, err := os.Stat(flagFile); err != nil {
		return errors.New("this start fails")
	}
	return syscall.Exec(command[0], command, os.Environ())
}

// hangOnce waits for a signal when the flag is up.
func hangOnce([]string) error {
	if consumeFlagFile() {
		sigterm := make(chan os.Signal, 1)
		signal.Notify(sigterm, syscall.SIGTERM)
		<-sigterm
	}
	return nil
}

// extendStopTimeout is a unit that tells systemd as the agent does that it takes longer: once while
// it runs, which changes nothing, and then at its end, of 10 seconds.
func extendStopTimeout([]string) error {
	systemd := &daemon.Systemd{Log: slog.Default()}
	sigterm := make(chan os.Signal, 1)
	signal.Notify(sigterm, syscall.SIGTERM)
	systemd.Ready()
	systemd.Extend(time.Second)
	<-sigterm
	for range 5 {
		systemd.Extend(4 * time.Second)
		time.Sleep(2 * time.Second)
	}
	return os.WriteFile(filepath.Join(scratchDir, "ended"), nil, 0o600)
}

// spawnDetached leaves a process in the unit's control group that is no child of its
// main process, and returns when that listens to signals.
func spawnDetached(name string) error {
	child := exec.Command(helperPath(name))
	out, err := child.StdoutPipe()
	if err != nil {
		return err
	}
	if err := child.Start(); err != nil {
		return err
	}
	if _, err := out.Read(make([]byte, 1)); err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	return child.Process.Release()
}

// ignoreSIGTERM does not hear TERM.
func ignoreSIGTERM([]string) error {
	signal.Ignore(syscall.SIGTERM)
	fmt.Println("here")
	select {}
}

// signalLogFile is what the witness writes: every signal, until TERM.
var signalLogFile = filepath.Join(scratchDir, "witness")

func logSignals([]string) error {
	signals := make(chan os.Signal, 16)
	signal.Notify(signals, syscall.SIGHUP, syscall.SIGINT, syscall.SIGQUIT, syscall.SIGUSR1, syscall.SIGUSR2, syscall.SIGTERM)
	file, err := os.OpenFile(signalLogFile, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		return err
	}
	fmt.Println("here")
	for s := range signals {
		if _, err := fmt.Fprintln(file, s); err != nil || s == syscall.SIGTERM {
			return errors.Join(err, file.Close())
		}
	}
	return nil
}
