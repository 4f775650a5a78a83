// SPDX-License-Identifier: Apache-2.0

package jobs

import (
	"context"
	"errors"
	"os"
	"regexp"
	"slices"
	"strings"

	"funlab.casa/omen/internal/system/service"
)

// Gaps lists what a machine lacks before its site can be left alone.
type Gaps struct{ Alert, Copy, AutoUnseal bool }

const (
	openBaoConfig  = "/etc/openbao/openbao.hcl"
	statusSettings = "/etc/omen/status.env"
	backupSettings = "/etc/omen/backup.env"
	backupConfig   = "/etc/omen/backup.json"
	verifierUnit   = "/etc/containers/systemd/keylime_verifier.container"
)

var (
	setupComment = regexp.MustCompile(`(?m)^# omen-setup has `)
	sealBlock    = regexp.MustCompile(`(?m)^\s*"?seal"?\s+"?\w`)
)

// FindGaps returns no gaps unless omen-setup has set up this machine, and this user can read its settings.
func FindGaps(ctx context.Context) (Gaps, error) {
	config, _ := os.ReadFile(openBaoConfig) // most machines lack the file
	isFromSetup := setupComment.Match(config) || exists(backupConfig) || hasKeylimeFromSetup()
	if !isFromSetup {
		return Gaps{}, nil
	}
	status, err := readSettings(statusSettings)
	if err != nil {
		return Gaps{}, ignorePermission(err)
	}
	backup, err := readSettings(backupSettings)
	if err != nil {
		return Gaps{}, ignorePermission(err)
	}
	states, err := service.States(ctx, []string{openBaoUnit, autoUnsealUnit, statusTimer, backupTimer})
	if err != nil {
		return Gaps{}, err
	}
	isOn := func(unit string) bool {
		return slices.ContainsFunc(states, func(s service.State) bool { return s.Name == unit && isTurnedOn(s) })
	}
	gaps := Gaps{
		Alert: backup["OMEN_ALERT"] == "",
		Copy:  backup["OMEN_BACKUP_COPY"] == "" || !isOn(backupTimer),
	}
	if isOn(openBaoUnit) {
		gaps.Alert = status["OMEN_ALERT"] == "" || !isOn(statusTimer)
		unsealsItself := isOn(autoUnsealUnit) || sealBlock.Match(config)
		gaps.AutoUnseal = !unsealsItself
	}
	return gaps, nil
}

// hasKeylimeFromSetup looks for the symlink that "omen-setup keylime-servers" creates next to the units.
func hasKeylimeFromSetup() bool {
	target, _ := os.Readlink("/usr/local/bin/keylime-policy") // most machines lack the symlink
	return target == "keylime_tenant" && exists(verifierUnit)
}

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

func ignorePermission(err error) error {
	if errors.Is(err, os.ErrPermission) {
		return nil
	}
	return err
}

// readSettings returns the variables of a unit's EnvironmentFile, or none if the file does not exist.
func readSettings(path string) (map[string]string, error) {
	text, err := os.ReadFile(path)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, err
	}
	settings := map[string]string{}
	for line := range strings.Lines(string(text)) {
		name, value, _ := strings.Cut(line, "=")
		settings[strings.TrimSpace(name)] = strings.Trim(strings.TrimSpace(value), `"'`)
	}
	return settings, nil
}
