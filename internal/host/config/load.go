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

// maxFile bounds agent.toml, in bytes.
const maxFile = 256 << 10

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
	c, faults := parseSound(path, text)
	if len(faults) > 0 {
		return nil, faults[0]
	}
	return c, nil
}

// Sound returns the valid parts of the configuration at path, and every fault as an *Error. It is
// for the diagnosis of a host that is half set up; a renewal needs [Load].
func Sound(path string) (*Config, []error) {
	text, err := readTrusted(path)
	if err != nil {
		return empty(), []error{err}
	}
	return parseSound(path, text)
}

func parseSound(path string, text []byte) (*Config, []error) {
	c, unknown, err := decode(path, text)
	if err != nil {
		return empty(), []error{err}
	}
	return c, append(unknown, c.keepSound()...)
}

// empty returns the defaults.
func empty() *Config {
	c := new(Config)
	c.fill()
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
		c = empty()
	} else if err != nil {
		return nil, err
	}
	if f := c.checkTPM(); f != nil {
		return nil, c.errorOf(f)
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
		if f := c.Certificates[i].checkProgram(i); f != nil {
			return nil, c.errorOf(f)
		}
	}
	return c, nil
}

// decode reads a text as the agent.toml at path, and fills in its defaults.
func decode(path string, text []byte) (c *Config, unknown []error, err error) {
	c = &Config{path: path, text: text}
	meta, err := toml.Decode(string(text), c)
	if err != nil {
		return nil, nil, syntaxError(path, err)
	}
	for _, key := range meta.Undecoded() {
		unknown = append(unknown, unknownKey(path, text, key))
	}
	c.fill()
	return c, unknown, nil
}

// errReadable says that a secret is there for others than root.
var errReadable = errors.New("can be read by other users than its owner")

// readTrusted reads a file that only root can have written or redirected. A failure is an *Error.
func readTrusted(path string) (text []byte, err error) {
	real, err := trustedWay(path)
	if err == nil {
		text, _, err = safefs.ReadVetted(real, maxFile, func(info os.FileInfo) error { return safefs.OwnedByRoot(real, info) })
	}
	if err != nil {
		return nil, &Error{File: path, Err: err, Hint: trustHint(path, err)}
	}
	return bytes.ReplaceAll(pemutil.Unmarked(text), []byte("\u00a0"), []byte(" ")), nil // copied from a web page
}

// trustedWay returns a path without links, if only root can redirect it.
func trustedWay(path string) (string, error) {
	if !filepath.IsAbs(path) {
		here, err := os.Getwd()
		if err != nil {
			return "", err
		}
		path = here + "/" + path
	}
	real, _, err := safefs.Follow("/", path)
	return real, err
}

// trustedFile is trustedWay for a regular file that only root can write. Only its owner may read a
// secret.
func trustedFile(path string, secret bool) (string, error) {
	real, err := trustedWay(path)
	if err != nil {
		return "", err
	}
	info, err := os.Lstat(real)
	switch {
	case err != nil:
		return "", err
	case !info.Mode().IsRegular():
		return "", fmt.Errorf("%s is not a file", path)
	case secret && info.Mode().Perm()&0o077 != 0:
		return "", fmt.Errorf("%s %w", real, errReadable)
	}
	return real, safefs.OwnedByRoot(real, info)
}

// trustedProgram is trustedWay for an entry of any kind that only root can write.
func trustedProgram(path string) (string, error) {
	real, err := trustedWay(path)
	if err != nil {
		return "", err
	}
	info, err := os.Lstat(real)
	if err != nil {
		return "", err
	}
	return real, safefs.OwnedByRoot(real, info)
}

// untrusted takes the results of trustedWay or trustedProgram, and keeps only safefs.ErrUntrusted. A
// missing path is no fault: the part of it that exists is root's.
func untrusted(_ string, err error) error {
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
	case errors.Is(err, errReadable):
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
