// GORM and lib/pq: repeated migration, associations, locking, and COPY.
package main

import (
	"database/sql"
	"fmt"
	"os"

	"github.com/jinzhu/gorm"
	_ "github.com/jinzhu/gorm/dialects/postgres"
	"github.com/lib/pq"
)

type Person struct {
	gorm.Model
	Name    string `gorm:"unique_index;size:50;not null"`
	Letters []Letter
	Balance float64 `gorm:"type:numeric(10,2);default:0"`
}

type Letter struct {
	gorm.Model
	PersonID uint `gorm:"index"`
	Title    string
	Tags     pq.StringArray `gorm:"type:text[]"`
}

func must(err error) {
	if err != nil {
		panic(err)
	}
}

func main() {
	url := "postgres://postgres@127.0.0.1:" + os.Args[1] + "/postgres?sslmode=disable"
	db, err := gorm.Open("postgres", url)
	must(err)
	for i := 0; i < 2; i++ {
		must(db.AutoMigrate(&Person{}, &Letter{}).Error)
	}
	must(db.Model(&Letter{}).AddForeignKey("person_id", "people(id)", "CASCADE", "RESTRICT").Error)
	ann := Person{Name: "ann", Letters: []Letter{{Title: "t", Tags: pq.StringArray{"x"}}}}
	must(db.Create(&ann).Error)
	var people []Person
	must(db.Preload("Letters").Find(&people).Error)
	if len(people[0].Letters) != 1 {
		panic("letters")
	}
	change := db.Begin()
	must(change.Set("gorm:query_option", "FOR UPDATE").First(&ann).Error)
	must(change.Model(&ann).Update("balance", 5).Error)
	must(change.Commit().Error)
	if refused, ok := db.Create(&Person{Name: "ann"}).Error.(*pq.Error); !ok || refused.Code != "23505" {
		panic("two people of one name")
	}

	raw, err := sql.Open("postgres", url)
	must(err)
	tx, err := raw.Begin()
	must(err)
	into, err := tx.Prepare(pq.CopyIn("letters", "title"))
	must(err)
	for i := 0; i < 1000; i++ {
		_, err = into.Exec(fmt.Sprint("title ", i))
		must(err)
	}
	_, err = into.Exec()
	must(err)
	must(into.Close())
	must(tx.Commit())
}
