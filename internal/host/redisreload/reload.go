// SPDX-License-Identifier: Apache-2.0

package redisreload

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"
)

const (
	certSetting = "tls-cert-file"
	timeout     = 20 * time.Second
)

// reload makes the server read its certificate and key again, if the certificate is in dir.
//
// A server that is not configured for dir yet is left alone, and that is not an error: the agent
// then prints the lines to add. Switching it over at run time would last only until its next start.
func reload(ctx context.Context, s *settings, dir string) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	err := tryLogins(ctx, s, dir)
	if !inDirectory(s.path(s.value(certSetting)), dir) {
		return nil // the attempt was for a server that got the setting by CONFIG SET
	}
	return err
}

// tryLogins reloads with the first login that may. It returns the error of the first login.
func tryLogins(ctx context.Context, s *settings, dir string) error {
	if s.configCommand == "" {
		return errors.New("rename-command disables CONFIG, so Redis cannot load a certificate while it runs")
	}
	c, err := dial(ctx, s)
	if err != nil {
		return fmt.Errorf("connect to Redis: %w", err)
	}
	defer c.Close()
	var firstErr error
	for _, creds := range s.credentialsToTry() {
		err := reloadAs(c, s, creds, dir)
		if err == nil {
			return nil
		}
		if !errors.As(err, new(serverError)) {
			return fmt.Errorf("send a command to Redis: %w", err)
		}
		if firstErr == nil {
			firstErr = err
		}
	}
	return firstErr
}

func reloadAs(c *conn, s *settings, creds credentials, dir string) error {
	if err := logIn(c, creds); err != nil {
		return fmt.Errorf("log in to Redis with the password in its configuration: %w", err)
	}
	current, err := c.call(s.configCommand, "GET", certSetting)
	if err != nil {
		return fmt.Errorf("the configuration of Redis has no clear-text password of a user that may run CONFIG: %w", err)
	}
	if len(current) != 2 || !inDirectory(s.path(current[1]), dir) {
		return nil
	}
	// Redis reads the key again too. Before version 7 it takes only one setting at a time.
	if _, err := c.call(s.configCommand, "SET", certSetting, current[1]); err != nil {
		return fmt.Errorf("CONFIG SET %s: %w", certSetting, err)
	}
	return nil
}

func logIn(c *conn, creds credentials) (err error) {
	switch {
	case creds.user != "":
		_, err = c.call("AUTH", creds.user, creds.password)
	case creds.password != "":
		_, err = c.call("AUTH", creds.password)
	}
	return err
}

// inDirectory reports whether a file, or the target of a symlink, is in dir.
func inDirectory(file, dir string) bool {
	want, err := os.Stat(dir)
	if err != nil {
		return false
	}
	target, _ := filepath.EvalSymlinks(file) //nolint:errcheck // then only the name counts
	for _, path := range []string{file, target} {
		if parent, err := os.Stat(filepath.Dir(path)); path != "" && err == nil && os.SameFile(parent, want) {
			return true
		}
	}
	return false
}
