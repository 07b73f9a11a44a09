// A team chat whose workspaces are entities. Run `godwit dev` first.
package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"log"
	"maps"
	"os"
	"slices"
	"strings"
	"time"

	"godwit"
)

var (
	errTaken     = errors.New("the email is taken")
	errNotMember = errors.New("not a member")
)

type chat struct{ db *godwit.Client }

// signUp joins a workspace, or founds it.
func (c chat) signUp(ctx context.Context, email, team string) error {
	return c.db.Transact(ctx, func(tx *godwit.Tx) error {
		if _, err := tx.Get("logins/" + email); !errors.Is(err, godwit.ErrNotFound) {
			return cmp.Or(err, errTaken)
		}
		tx.Put("logins/"+email, []byte(team))
		tx.Entity("teams", team).Put("members/"+email, nil)
		return nil
	})
}

func (c chat) logIn(ctx context.Context, email string) (team string, err error) {
	login, err := c.db.Get(ctx, "logins/"+email)
	return string(login), err
}

// post returns the message's key.
func (c chat) post(ctx context.Context, team, channel, email, text string) (string, error) {
	var message *godwit.PendingKey
	err := c.db.Transact(ctx, func(tx *godwit.Tx) error {
		workspace := tx.Entity("teams", team)
		if _, err := workspace.Get("members/" + email); errors.Is(err, godwit.ErrNotFound) {
			return errNotMember
		} else if err != nil {
			return err
		}
		message = workspace.Append("messages/"+channel+"/", []byte(text))
		return nil
	})
	if err != nil {
		return "", err
	}
	return message.Key(), nil
}

// page returns the 50 messages before a key, newest first, and a token for their changes.
func (c chat) page(ctx context.Context, team, channel, before string) ([]godwit.Pair, string, error) {
	keys := godwit.Range{Prefix: "messages/" + channel + "/", End: before, Limit: 50, Reverse: true}
	return c.db.Entity("teams", team).Page(ctx, keys)
}

// follow yields the newest page, and then that with all later changes.
func (c chat) follow(ctx context.Context, team, channel string) iter.Seq2[[]string, error] {
	return func(yield func([]string, error) bool) {
		for {
			pairs, resume, err := c.page(ctx, team, channel, "")
			shown := map[string]string{}
			for _, pair := range pairs {
				shown[pair.Key] = string(pair.Value)
			}
			if !yield(lines(shown), err) || err != nil {
				return
			}
			for batch, err := range c.db.Entity("teams", team).Watch(ctx, "messages/"+channel+"/", resume) {
				if err != nil {
					yield(nil, err)
					return
				}
				if batch.Reset {
					break
				}
				for _, change := range batch.Changes {
					if shown[change.Key] = string(change.Value); change.Deleted {
						delete(shown, change.Key)
					}
				}
				if len(batch.Changes) > 0 && !yield(lines(shown), nil) {
					return
				}
			}
		}
	}
}

func lines(shown map[string]string) (texts []string) {
	for _, key := range slices.Sorted(maps.Keys(shown)) {
		texts = append(texts, shown[key])
	}
	return texts
}

// followWords yields the words of each message, by workspace and key, now and after changes.
func (c chat) followWords(ctx context.Context) iter.Seq2[map[[2]string][]string, error] {
	return func(yield func(map[[2]string][]string, error) bool) {
		words := map[[2]string][]string{}
		for batch, err := range c.db.Collection("teams").Follow(ctx, "") {
			if batch.Reset {
				clear(words)
			}
			for _, change := range batch.Changes {
				if message := [2]string{change.ID, change.Key}; change.Deleted {
					delete(words, message)
				} else if strings.HasPrefix(change.Key, "messages/") {
					words[message] = strings.Fields(string(change.Value))
				}
			}
			// Without a token, the copy is incomplete.
			if (err != nil || batch.Resume != "") && !yield(words, err) {
				return
			}
		}
	}
}

func (c chat) closeWorkspace(ctx context.Context, team string) error {
	return c.db.Transact(ctx, func(tx *godwit.Tx) error {
		workspace := tx.Entity("teams", team)
		for member, err := range workspace.Scan(godwit.Prefix("members/")) {
			if err != nil {
				return err
			}
			tx.Delete("logins/" + strings.TrimPrefix(member.Key, "members/"))
		}
		workspace.Destroy()
		return nil
	})
}

func main() {
	ctx := context.Background()
	db := must(godwit.Connect(strings.Split(cmp.Or(os.Getenv("GODWIT_CONNECT"), "127.0.0.1:7420"), ",")))
	defer db.Close()
	check(db.Collection("teams").Create(ctx))

	c, team := chat{db}, fmt.Sprint(time.Now().UnixNano())
	ann, bob := "ann@"+team+".example.com", "bob@"+team+".example.com"
	check(c.signUp(ctx, ann, team))
	check(c.signUp(ctx, bob, team))
	fmt.Println("Bob is in Ann's workspace:", must(c.logIn(ctx, bob)) == team)

	first := must(c.post(ctx, team, "general", ann, "Tea at four?"))
	for words, err := range c.followWords(ctx) {
		fmt.Println("indexed:", must(words, err)[[2]string{team, first}])
		break
	}
	for screen, err := range c.follow(ctx, team, "general") {
		fmt.Printf("on screen: %q\n", must(screen, err))
		if len(screen) == 0 {
			break
		} else if len(screen) == 2 {
			check(c.closeWorkspace(ctx, team))
			continue
		}
		earlier, _, err := c.page(ctx, team, "general", must(c.post(ctx, team, "general", bob, "Gladly")))
		fmt.Println("messages before Bob's:", len(must(earlier, err)))
	}
	_, err := c.post(ctx, team, "general", bob, "Anybody?")
	fmt.Println("refused:", err)
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
