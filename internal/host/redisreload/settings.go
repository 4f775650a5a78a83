// SPDX-License-Identifier: Apache-2.0

package redisreload

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"funlab.casa/omen/internal/util/safefs"
)

const (
	defaultConfigFile = "/etc/redis/redis.conf"
	maxFileSize       = 1 << 20
	maxFiles          = 64 // files to read in total; also stops include cycles
)

// settings holds the configuration directives of a Redis server that determine how a client can
// connect and log in.
type settings struct {
	values        map[string][]string // the arguments of each directive's last occurrence
	users         []credentials       // credentials from ACL rules, in configuration order
	configCommand string              // name of the CONFIG command, or "" if it is disabled
	filesRead     int
}

// credentials holds a user name and a password. An empty user means the default user.
type credentials struct{ user, password string }

// String describes the credentials without the password.
func (c credentials) String() string { return "login of user " + c.user }

// readSettings reads the configuration of a server that was started with the given command-line
// arguments.
func readSettings(arguments []string) (*settings, error) {
	s := &settings{
		values:        map[string][]string{"port": {"6379"}, "tls-auth-clients": {"yes"}},
		configCommand: "CONFIG",
	}
	file, options := splitArguments(arguments)
	if file != "" {
		if err := s.readFile(file); err != nil {
			return nil, err
		}
	}
	for _, option := range options {
		if err := s.apply(option); err != nil {
			return nil, err
		}
	}
	if aclFile := s.value("aclfile"); aclFile != "" {
		if err := s.readFile(s.path(aclFile)); err != nil {
			return nil, err
		}
	}
	return s, nil
}

// splitArguments splits a server's command line into the configuration file and the directives that
// are given as --options. If it finds neither, it returns the default file. The arguments then
// presumably belong to a wrapper script or are an unexpanded variable.
func splitArguments(arguments []string) (file string, options [][]string) {
	for _, argument := range arguments {
		name, isOption := strings.CutPrefix(argument, "--")
		last := len(options) - 1
		switch {
		case isOption:
			options = append(options, []string{name})
		case last >= 0:
			options[last] = append(options[last], argument)
		case file == "" && filepath.IsAbs(argument):
			file = argument
		}
	}
	if file == "" && (len(arguments) == 0 || !strings.HasPrefix(arguments[0], "--")) {
		file = defaultConfigFile
	}
	return file, options
}

func (s *settings) readFile(path string) error {
	s.filesRead++
	if s.filesRead > maxFiles {
		return fmt.Errorf("the configuration of Redis includes more than %d files", maxFiles)
	}
	text, err := safefs.ReadFile(path, maxFileSize)
	if err != nil {
		return fmt.Errorf("read the configuration of Redis: %w", err)
	}
	for i, line := range strings.Split(string(text), "\n") {
		if strings.HasPrefix(strings.TrimLeft(line, whitespace), "#") {
			continue
		}
		directive, ok := splitLine(line)
		// Do not include the line in the error, because it may contain a password.
		if !ok {
			return fmt.Errorf("%s:%d: a quote is not closed", path, i+1)
		}
		if err := s.apply(directive); err != nil {
			return err
		}
	}
	return nil
}

func (s *settings) apply(directive []string) error {
	if len(directive) < 2 {
		return nil
	}
	name := strings.ToLower(directive[0])
	arguments := directive[1:]
	switch name {
	case "include":
		return s.include(arguments[0])
	case "user":
		s.addUser(arguments[0], arguments[1:])
	case "rename-command":
		if len(arguments) == 2 && strings.EqualFold(arguments[0], "CONFIG") {
			s.configCommand = arguments[1]
		}
	default:
		s.values[name] = arguments
	}
	return nil
}

func (s *settings) include(pattern string) error {
	paths := []string{s.path(pattern)}
	if strings.ContainsAny(pattern, "*?[") {
		var err error
		paths, err = filepath.Glob(s.path(pattern))
		if err != nil {
			return fmt.Errorf("include %q: %w", pattern, err)
		}
	}
	for _, path := range paths {
		if err := s.readFile(path); err != nil {
			return err
		}
	}
	return nil
}

// addUser records an ACL user that has a cleartext password and whose rules may allow CONFIG.
// Trying other users would only fill the server's ACL log.
func (s *settings) addUser(name string, rules []string) {
	mayRunConfig := slices.ContainsFunc(rules, func(rule string) bool {
		command, _, _ := strings.Cut(strings.ToLower(rule), "|")
		return slices.Contains([]string{"allcommands", "+@all", "+@admin", "+@dangerous", "+config"}, command)
	})
	if !mayRunConfig || slices.Contains(rules, "off") {
		return
	}
	for _, rule := range rules {
		if password, ok := strings.CutPrefix(rule, ">"); ok {
			s.users = append(s.users, credentials{name, password})
			return
		}
	}
}

// credentialsToTry returns the candidate credentials in order. The last element is empty, which
// means that no AUTH command is sent.
func (s *settings) credentialsToTry() []credentials {
	var candidates []credentials
	if password := s.value("requirepass"); password != "" {
		candidates = append(candidates, credentials{password: password})
	}
	candidates = append(candidates, s.users...)
	// Try the replication password too, because all nodes usually share it.
	if password := s.value("masterauth"); password != "" {
		candidates = append(candidates, credentials{s.value("masteruser"), password})
	}
	return append(candidates, credentials{})
}

// value returns the first argument of a directive, or "".
func (s *settings) value(name string) string {
	if arguments := s.values[name]; len(arguments) > 0 {
		return arguments[0]
	}
	return ""
}

// path resolves a file name as the server does, relative to its working directory.
func (s *settings) path(name string) string {
	if filepath.IsAbs(name) {
		return name
	}
	return filepath.Join("/", s.value("dir"), name)
}
