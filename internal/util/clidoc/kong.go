// SPDX-License-Identifier: Apache-2.0

package clidoc

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/alecthomas/kong"

	"funlab.casa/omen/internal/util/errhint"
)

// ErrNoCommand means that the command line was empty. [Parse] has printed the help to standard
// error instead.
var ErrNoCommand = errors.New("no command given")

// New returns a parser for the command line that grammar defines, with this package's help format.
func New(grammar any, options ...kong.Option) (*kong.Kong, error) {
	printHelp := func(_ kong.HelpOptions, ctx *kong.Context) error {
		_, err := io.WriteString(ctx.Stdout, help(ctx.Model, cmp.Or(ctx.Selected(), ctx.Model.Node)))
		return err
	}
	parser, err := kong.New(grammar, append(options, kong.Help(printHelp))...)
	if err != nil {
		return nil, err
	}
	parser.Model.HelpFlag.Help = "Show help."
	return parser, nil
}

// Parse parses a command line. If args contains --help, Parse prints the help and returns a nil
// context and a nil error. If args contains a [VersionFlag], Parse selects the command "version"
// instead of any other. An error's hint points to the help of the command that was being parsed.
func Parse(parser *kong.Kong, args []string) (*kong.Context, error) {
	if len(args) == 0 {
		_, err := io.WriteString(parser.Stderr, help(parser.Model, parser.Model.Node))
		return nil, cmp.Or(err, ErrNoCommand)
	}
	parsed, err := parseOrShowHelp(parser, args)
	parseErr, failed := errors.AsType[*kong.ParseError](err)
	switch {
	case !failed || parseErr.Context == nil:
		return parsed, err
	case errors.Is(err, errVersionRequested):
		return parser.Parse(append(globalFlagArgs(parseErr.Context), "version"))
	}
	if suggestion := suggest(parser, parseErr); suggestion != nil {
		return nil, suggestion
	}
	if node := parseErr.Context.Selected(); node != nil && node.Name != "help" {
		return nil, errhint.Errorf(`run "`+parser.Model.Name+" help "+commandPath(node)+`" for its usage and examples`, "%w", err)
	}
	return nil, err
}

func parseOrShowHelp(parser *kong.Kong, args []string) (parsed *kong.Context, err error) {
	// kong calls Exit after printing the help, and does not expect Exit to return. Unwind the stack
	// with a panic of this type instead.
	type helpShown struct{}
	parser.Exit = func(int) { panic(helpShown{}) }
	defer func() {
		if p := recover(); p == any(helpShown{}) {
			parsed, err = nil, nil
		} else if p != nil {
			panic(p)
		}
	}()
	return parser.Parse(args)
}

// VersionFlag is a flag that makes [Parse] select the command "version".
type VersionFlag bool

var errVersionRequested = errors.New("version requested")

// BeforeReset is a kong hook. It stops the parser before that can report a missing command.
func (VersionFlag) BeforeReset() error { return errVersionRequested }

// globalFlagArgs returns the global flags that were given on the command line, except for a
// [VersionFlag].
func globalFlagArgs(ctx *kong.Context) (args []string) {
	for _, element := range ctx.Path {
		if flag := element.Flag; slices.Contains(ctx.Model.Flags, flag) && flag.Target.Type() != reflect.TypeFor[VersionFlag]() {
			args = append(args, fmt.Sprintf("--%s=%v", flag.Name, ctx.FlagValue(flag)))
		}
	}
	return args
}

// HelpCommand is a kong command that prints the help of the program or of another command.
type HelpCommand struct {
	Command []string `arg:"" optional:"" help:"Command to describe. Default: list all commands."`

	node *kong.Node
}

// Examples returns the examples for the help.
func (*HelpCommand) Examples() []Example {
	return []Example{{"Describe one command", "${program} help status"}}
}

// AfterApply is a kong hook. It looks up the command, so that an unknown name is a usage error.
func (c *HelpCommand) AfterApply(app *kong.Kong) error {
	c.node = app.Model.Node
	for _, name := range c.Command {
		i := slices.IndexFunc(c.node.Children, func(child *kong.Node) bool { return child.Name == name || slices.Contains(child.Aliases, name) })
		if i < 0 {
			return fmt.Errorf("unknown command %q", strings.Join(c.Command, " "))
		}
		c.node = c.node.Children[i]
	}
	return nil
}

// Run writes the help to standard output.
func (c *HelpCommand) Run(app *kong.Kong) error {
	_, err := io.WriteString(app.Stdout, help(app.Model, c.node))
	return err
}

// ManPageInfoFunc returns the parts of a manual page that kong's model does not provide. A program
// that uses [ManPageCommand] must bind such a function to its parser.
type ManPageInfoFunc func(date time.Time) ManPageInfo

// ManPageCommand is a kong command that prints the manual page. It is used when building the Linux
// packages.
type ManPageCommand struct {
	Date time.Time `help:"Date of the page, YYYY-MM-DD." format:"2006-01-02" required:""`
}

// Run writes the manual page to standard output.
func (c *ManPageCommand) Run(app *kong.Kong, pageInfo ManPageInfoFunc) error {
	_, err := io.WriteString(app.Stdout, ManPage(app.Model, pageInfo(c.Date)))
	return err
}

// CompletionCommand is a kong command that prints a shell completion script.
type CompletionCommand struct {
	Shell string `arg:"" enum:"bash,zsh,fish" help:"Shell to print the script for: bash, zsh or fish."`
}

// Help returns the long description for the help.
func (*CompletionCommand) Help() string {
	return "The .deb and .rpm packages already install the scripts for all three shells."
}

// Examples returns the examples for the help.
func (*CompletionCommand) Examples() []Example {
	return []Example{
		{"Enable completion in the current bash session", "source <(${program} completion bash)"},
		{"Install the script for fish", "${program} completion fish > ~/.config/fish/completions/${program}.fish"},
	}
}

// Run writes the completion script to standard output.
func (c *CompletionCommand) Run(app *kong.Kong) error {
	_, err := io.WriteString(app.Stdout, Completion(c.Shell, app.Model))
	return err
}
