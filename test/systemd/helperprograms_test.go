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

// scratchDir holds the files through which tests and helper programs communicate.
const scratchDir = "/run/omen-test"

// helperPrograms maps the alternative names of this binary to their main functions. Test units
// start them with a path from helperPath.
var helperPrograms = map[string]func([]string) error{
	"fail-once":            failOnce,
	"fail-until":           failUntil,
	"hang-once":            hangOnce,
	"spawn-signal-logger":  func([]string) error { return spawnDetached("log-signals") },
	"log-signals":          logSignals,
	"spawn-ignore-sigterm": func([]string) error { return spawnDetached("ignore-sigterm") },
	"ignore-sigterm":       ignoreSIGTERM,
	"extend-timeout":       extendStopTimeout,
	"serve-tls":            serveTLS,
}

// helperPath returns the path of a helper program in the container.
func helperPath(name string) string { return filepath.Join(filepath.Dir(testBinary), name) }

// flagFile controls the helper programs. If it exists, "fail-once" fails, "hang-once" hangs, and
// "fail-until" succeeds.
var flagFile = filepath.Join(scratchDir, "flag")

// consumeFlagFile removes flagFile, and reports whether it existed.
func consumeFlagFile() bool { return os.Remove(flagFile) == nil }

// failOnce fails if flagFile exists, and removes that file. Otherwise it execs command, if there is
// one.
func failOnce(command []string) error {
	if consumeFlagFile() {
		return errors.New("this start fails")
	}
	if len(command) == 0 {
		return nil
	}
	return syscall.Exec(command[0], command, os.Environ())
}

// failUntil fails as long as flagFile does not exist. Otherwise it execs command.
func failUntil(command []string) error {
	if _, err := os.Stat(flagFile); err != nil {
		return errors.New("this start fails")
	}
	return syscall.Exec(command[0], command, os.Environ())
}

// hangOnce blocks until SIGTERM if flagFile exists, and removes that file first.
func hangOnce([]string) error {
	if consumeFlagFile() {
		sigterm := make(chan os.Signal, 1)
		signal.Notify(sigterm, syscall.SIGTERM)
		<-sigterm
	}
	return nil
}

// extendStopTimeout requests more time from systemd in the same way as the agent. The first request
// is sent before the shutdown, and must have no effect. The later requests cover a shutdown that
// takes 10 seconds.
func extendStopTimeout([]string) error {
	systemd := &daemon.Systemd{Log: slog.Default()}
	sigterm := make(chan os.Signal, 1)
	signal.Notify(sigterm, syscall.SIGTERM)
	systemd.Ready()
	systemd.ExtendTimeout(time.Second)
	<-sigterm
	for range 5 {
		systemd.ExtendTimeout(9 * time.Second)
		time.Sleep(2 * time.Second)
	}
	return os.WriteFile(filepath.Join(scratchDir, "ended"), nil, 0o600)
}

// spawnDetached starts a helper program that stays in the unit's cgroup without being a child of
// its main process. It returns once the helper has set up its signal handling.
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

// ignoreSIGTERM blocks forever and ignores SIGTERM.
func ignoreSIGTERM([]string) error {
	signal.Ignore(syscall.SIGTERM)
	fmt.Println("here")
	// An empty select would be reported as a deadlock in a build without cgo.
	for {
		_ = syscall.Pause()
	}
}

// signalLogFile is the file in which logSignals records each signal, up to and including SIGTERM.
var signalLogFile = filepath.Join(scratchDir, "signals")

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
