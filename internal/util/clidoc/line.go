// SPDX-License-Identifier: Apache-2.0

package clidoc

import (
	"io"
	"time"

	"github.com/alecthomas/kong"
)

// Parse reads a program's command line. One that asks for help gets it, and gives nil.
func Parse(parser *kong.Kong, args []string) (parsed *kong.Context, err error) {
	// kong ends --help by calling its exit function, which leaves by this panic.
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

// Describe is what a program's manual page says beside commands and flags. It is bound to
// the parser of a command line that has a PageCommand.
type Describe func(date time.Time) About

// PageCommand prints the manual page; packages are made with it.
type PageCommand struct {
	Date time.Time `help:"Date of the page, YYYY-MM-DD." format:"2006-01-02" required:""`
}

// Run prints it.
func (c *PageCommand) Run(app *kong.Kong, pageInfo Describe) error {
	_, err := io.WriteString(app.Stdout, Page(app.Model, pageInfo(c.Date)))
	return err
}

// CompletionCommand prints the completion for a shell; packages are made with it.
type CompletionCommand struct {
	Shell string `arg:"" enum:"bash,zsh,fish" help:"bash, zsh or fish."`
}

// Run prints it.
func (c *CompletionCommand) Run(app *kong.Kong) error {
	_, err := io.WriteString(app.Stdout, Completion(c.Shell, app.Model))
	return err
}
