// SPDX-License-Identifier: Apache-2.0

package names

import (
	account "funlab.casa/omen/install/account"
)

var _ = account.Account{}

func _(v string) { x := account.Account{Name: v}; v = *same(&v, &x.Name) }
func _(v string) { x := account.Account{Home: v}; v = *same(&v, &x.Home) }
func _(v int)    { x := account.Account{UID: v}; v = *same(&v, &x.UID) }
func _(v int)    { x := account.Account{GID: v}; v = *same(&v, &x.GID) }
func _(v []int)  { x := account.Account{Groups: v}; v = *same(&v, &x.Groups) }

var _ map[account.Book]bool
var _ = account.Book{}
var _ func(account.Book, int, int) account.Account = account.Book.ByUID
var _ func(account.Book, string) (account.Account, error) = account.Book.Find
var _ func(string) account.Book = account.Of
var _ map[account.UnknownError]bool
var _ = account.UnknownError{}

func _(v string) { x := account.UnknownError{Name: v}; v = *same(&v, &x.Name) }

var _ func(account.UnknownError) string = account.UnknownError.Error
