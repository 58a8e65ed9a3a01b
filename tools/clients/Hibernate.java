// Hibernate: schema creation and validation, a unit of work, locking, and a scrollable query.

import java.math.BigDecimal;
import java.util.ArrayList;
import java.util.List;
import javax.persistence.CascadeType;
import javax.persistence.Column;
import javax.persistence.Entity;
import javax.persistence.GeneratedValue;
import javax.persistence.GenerationType;
import javax.persistence.Id;
import javax.persistence.ManyToOne;
import javax.persistence.OneToMany;
import javax.persistence.Table;
import org.hibernate.LockMode;
import org.hibernate.ScrollMode;
import org.hibernate.ScrollableResults;
import org.hibernate.Session;
import org.hibernate.SessionFactory;
import org.hibernate.Transaction;
import org.hibernate.cfg.Configuration;
import org.hibernate.tool.hbm2ddl.SchemaUpdate;
import org.hibernate.tool.hbm2ddl.SchemaValidator;

public class Hibernate {
    @Entity(name = "Author")
    @Table(name = "author")
    public static class Author {
        @Id @GeneratedValue(strategy = GenerationType.SEQUENCE) public Long id;
        @Column(unique = true, length = 50, nullable = false) public String name;
        @javax.persistence.Version public int version;
        @OneToMany(mappedBy = "author", cascade = CascadeType.ALL) public List<Book> books = new ArrayList<>();
    }

    @Entity(name = "Book")
    @Table(name = "book")
    public static class Book {
        @Id @GeneratedValue(strategy = GenerationType.IDENTITY) public Integer id;
        public String title;
        public BigDecimal price;
        @ManyToOne public Author author;
    }

    static void check(boolean truth) {
        if (!truth) throw new AssertionError();
    }

    public static void main(String[] arguments) {
        // Where Hibernate looks for the classes above.
        Thread.currentThread().setContextClassLoader(Hibernate.class.getClassLoader());
        Configuration configuration = new Configuration()
            .setProperty("hibernate.connection.driver_class", "org.postgresql.Driver")
            .setProperty("hibernate.connection.url", "jdbc:postgresql://127.0.0.1:" + arguments[0] + "/postgres")
            .setProperty("hibernate.connection.username", "postgres")
            .setProperty("hibernate.dialect", "org.hibernate.dialect.PostgreSQLDialect")
            .setProperty("hibernate.jdbc.batch_size", "20")
            .addAnnotatedClass(Author.class)
            .addAnnotatedClass(Book.class);
        for (int i = 0; i < 2; i++) {
            SchemaUpdate update = new SchemaUpdate(configuration);
            update.execute(false, true);
            for (Object error : update.getExceptions()) throw new AssertionError(error);
        }
        new SchemaValidator(configuration).validate();

        SessionFactory factory = configuration.buildSessionFactory();
        Session session = factory.openSession();
        Transaction transaction = session.beginTransaction();
        for (int i = 0; i < 50; i++) {
            Author author = new Author();
            author.name = "author " + i;
            Book book = new Book();
            book.title = "title";
            book.price = new BigDecimal("1.50");
            book.author = author;
            author.books.add(book);
            session.save(author);
        }
        transaction.commit();
        transaction = session.beginTransaction();
        String query = "from Author a where a.name = 'author 1'";
        Author changed = (Author) session.createQuery(query).setLockMode("a", LockMode.UPGRADE).uniqueResult();
        changed.name = "somebody";
        transaction.commit();
        session.clear();
        check(session.createQuery("select b from Book b join b.author a where a.name like 'author%'").list().size() == 49);
        ScrollableResults rows = session.createQuery("from Book").setFetchSize(10).scroll(ScrollMode.SCROLL_INSENSITIVE);
        check(rows.last() && rows.getRowNumber() == 49);
        session.close();
        factory.close();
    }
}
