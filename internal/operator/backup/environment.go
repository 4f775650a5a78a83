// SPDX-License-Identifier: Apache-2.0

package backup

import "strings"

// The files that systemd reads as the EnvironmentFile of the two jobs.
const (
	BackupEnvironment = ConfigDir + "/backup.env"
	StatusEnvironment = ConfigDir + "/status.env"
)

// ReadEnvironment returns the variables of a job's EnvironmentFile, or none if the file does not exist.
func (m Machine) ReadEnvironment(name string) (map[string]string, error) {
	text, err := readOptional(m.Path(name))
	if err != nil {
		return nil, err
	}
	return ParseEnvironment(text), nil
}

// ParseEnvironment returns the variables in the text of an EnvironmentFile.
func ParseEnvironment(text []byte) map[string]string {
	variables := map[string]string{}
	for line := range strings.Lines(string(text)) {
		variable, value, _ := strings.Cut(line, "=")
		variables[strings.TrimSpace(variable)] = strings.Trim(strings.TrimSpace(value), `"'`)
	}
	return variables
}
