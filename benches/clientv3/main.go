// A client of etcd's Go library for `benches/failover --clientv3`. It gets the endpoints as its arguments.
//
// It puts in one loop and gets in another, one request at a time, and prints a line for each outcome.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	timeout = 10 * time.Second
	pause   = 5 * time.Millisecond
)

func main() {
	client, err := clientv3.New(clientv3.Config{Endpoints: os.Args[1:]})
	if err != nil {
		log.Fatal(err)
	}
	go repeat("put", func(ctx context.Context) error {
		_, err := client.Put(ctx, "clientv3", "value")
		return err
	})
	repeat("get", func(ctx context.Context) error {
		_, err := client.Get(ctx, "clientv3")
		return err
	})
}

func repeat(name string, request func(context.Context) error) {
	for {
		ctx, cancel := context.WithTimeout(context.Background(), timeout)
		if err := request(ctx); err != nil {
			fmt.Println("failed")
		} else {
			fmt.Println(name)
		}
		cancel()
		time.Sleep(pause)
	}
}
