// SPDX-License-Identifier: Apache-2.0

package sitefile

import (
	"context"
	"slices"
)

// Notes collects the sentences that say which of the site's files a command has replaced or left. It
// needs no lock, because certificate sets change their files one at a time.
type Notes struct{ Lines []string }

type notesKey struct{}

// Collect returns a context whose installations add their notes to the returned Notes.
func Collect(ctx context.Context) (context.Context, *Notes) {
	notes := new(Notes)
	return context.WithValue(ctx, notesKey{}, notes), notes
}

// NotesOf returns the Notes of ctx, or nil if the caller does not collect notes.
func NotesOf(ctx context.Context) *Notes {
	notes, _ := ctx.Value(notesKey{}).(*Notes)
	return notes
}

// Add records a note, unless n is nil or has it already.
func (n *Notes) Add(line string) {
	if n != nil && !slices.Contains(n.Lines, line) {
		n.Lines = append(n.Lines, line)
	}
}
