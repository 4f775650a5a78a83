// SPDX-License-Identifier: Apache-2.0

package config

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/BurntSushi/toml"

	"funlab.casa/omen/internal/util/pemutil"
	"funlab.casa/omen/internal/util/safefs"
)

// maxFileSize bounds agent.toml, in bytes.
const maxFileSize = 256 << 10

// Load reads and checks the configuration at path. Every error is an *Error.
func Load(path string) (*Config, error) { return LoadNew(path, path) }

// LoadNew is Load for a file that is to become the configuration at path.
func LoadNew(file, path string) (*Config, error) {
	text, err := readTrusted(file)
	if err != nil {
		return nil, err
	}
	return parse(path, text)
}

// parse reads text as the configuration at path, and returns its first fault.
func parse(path string, text []byte) (*Config, error) {
	c, errs := parsePartial(path, text)
	if len(errs) > 0 {
		return nil, errs[0]
	}
	return c, nil
}

// Sound returns the valid parts of the configuration at path, and every fault as an *Error. It is
// for the diagnosis of a host that is half set up; a renewal needs [Load].
func Sound(path string) (*Config, []error) {
	text, err := readTrusted(path)
	if err != nil {
		return defaultConfig(), []error{err}
	}
	return parsePartial(path, text)
}

func parsePartial(path string, text []byte) (*Config, []error) {
	c, unknown, err := decode(path, text)
	if err != nil {
		return defaultConfig(), []error{err}
	}
	return c, append(unknown, c.validateAndPrune()...)
}

// defaultConfig returns the defaults.
func defaultConfig() *Config {
	c := new(Config)
	c.applyDefaults()
	return c
}

// Read reads the configuration at path and checks nothing. It is for the early boot, when the files
// that it names may not be mounted yet. The caller must check each value that it uses. An absent
// file is os.ErrNotExist.
func Read(path string) (*Config, error) {
	text, err := readTrusted(path)
	if err != nil {
		return nil, err
	}
	c, _, err := decode(path, text)
	return c, err
}

// LoadTPM reads no more than the TPM table of the configuration, for what an
// operator asks before the rest is there. An absent file means the defaults.
func LoadTPM(path string) (*TPM, error) {
	c, err := Read(path)
	if errors.Is(err, os.ErrNotExist) {
		c = defaultConfig()
	} else if err != nil {
		return nil, err
	}
	if verr := c.checkTPM(); verr != nil {
		return nil, c.withLocation(verr)
	}
	return &c.TPM, nil
}

// Draft reads a text that is to become the configuration at path. It judges what this text and
// data files say of programs, and nothing else: what a fleet gives may be missing. Every error
// is an *Error.
func Draft(path string, text []byte) (*Config, error) {
	c, _, err := decode(path, text)
	if err != nil {
		return nil, err
	}
	for i := range c.Certificates {
		if verr := c.Certificates[i].checkProgram(i); verr != nil {
			return nil, c.withLocation(verr)
		}
	}
	return c, nil
}

// decode reads a text as the agent.toml at path, and fills in its defaults.
func decode(path string, text []byte) (c *Config, unknownKeyErrs []error, err error) {
	c = &Config{path: path, text: text}
	meta, err := toml.Decode(string(text), c)
	if err != nil {
		return nil, nil, syntaxError(path, err)
	}
	for _, key := range meta.Undecoded() {
		unknownKeyErrs = append(unknownKeyErrs, unknownKeyError(path, text, key))
	}
	c.applyDefaults()
	return c, unknownKeyErrs, nil
}

// errReadableByOthers says that a secret is there for others than root.
var errReadableByOthers = errors.New("can be read by other users than its owner")

// readTrusted reads a file that only root can have written or redirected. A failure is an *Error.
func readTrusted(path string) (text []byte, err error) {
	resolved, err := resolveTrusted(path)
	if err == nil {
		text, _, err = safefs.ReadVetted(resolved, maxFileSize, func(info os.FileInfo) error { return safefs.OwnedByRoot(resolved, info) })
	}
	if err != nil {
		return nil, &Error{File: path, Err: err, Hint: trustHint(path, err)}
	}
	return bytes.ReplaceAll(pemutil.Unmarked(text), []byte("\u00a0"), []byte(" ")), nil // copied from a web page
}

// resolveTrusted returns a path without links, if only root can redirect it.
func resolveTrusted(path string) (string, error) {
	if !filepath.IsAbs(path) {
		cwd, err := os.Getwd()
		if err != nil {
			return "", err
		}
		path = cwd + "/" + path
	}
	resolved, _, err := safefs.Follow("/", path)
	return resolved, err
}

// resolveTrustedFile is resolveTrusted for a regular file that only root can write. Only its owner may read a
// secret.
func resolveTrustedFile(path string, isSecret bool) (string, error) {
	resolved, err := resolveTrusted(path)
	if err != nil {
		return "", err
	}
	info, err := os.Lstat(resolved)
	switch {
	case err != nil:
		return "", err
	case !info.Mode().IsRegular():
		return "", fmt.Errorf("%s is not a file", path)
	case isSecret && info.Mode().Perm()&0o077 != 0:
		return "", fmt.Errorf("%s %w", resolved, errReadableByOthers)
	}
	return resolved, safefs.OwnedByRoot(resolved, info)
}

// resolveTrustedExecutable is resolveTrusted for an entry of any kind that only root can write.
func resolveTrustedExecutable(path string) (string, error) {
	resolved, err := resolveTrusted(path)
	if err != nil {
		return "", err
	}
	info, err := os.Lstat(resolved)
	if err != nil {
		return "", err
	}
	return resolved, safefs.OwnedByRoot(resolved, info)
}

// onlyErrUntrusted takes the results of resolveTrusted or resolveTrustedExecutable, and keeps only safefs.ErrUntrusted. A
// missing path is no fault: the part of it that exists is root's.
func onlyErrUntrusted(_ string, err error) error {
	if errors.Is(err, safefs.ErrUntrusted) {
		return err
	}
	return nil
}

func trustHint(path string, err error) string {
	switch {
	case errors.Is(err, os.ErrNotExist):
		return "create it with omen-agent join, or name another file with --config; man agent.toml has an example"
	case errors.Is(err, safefs.ErrUntrusted):
		return "run chown root: and chmod go-w on the path in the message"
	case errors.Is(err, errReadableByOthers):
		return "run chmod go= on the path in the message"
	default:
		return "make " + path + " readable"
	}
}

// Error is a fault in the configuration, with its place and its remedy.
type Error struct {
	File string
	Line int // 0 when the fault has no line
	Err  error
	Hint string
}

// Error gives file, line and fault.
func (e *Error) Error() string {
	if e.Line == 0 {
		return fmt.Sprintf("%s: %v", e.File, e.Err)
	}
	return fmt.Sprintf("%s:%d: %v", e.File, e.Line, e.Err)
}

// Unwrap gives the fault itself.
func (e *Error) Unwrap() error { return e.Err }
