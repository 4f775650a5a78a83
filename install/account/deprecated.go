// SPDX-License-Identifier: Apache-2.0

package account

// Book is the former name of [Database].
//
// Deprecated: Use Database.
type Book = Database

// Of is the former name of [ForRoot].
//
// Deprecated: Use ForRoot.
func Of(root string) Database {
	return ForRoot(root)
}
