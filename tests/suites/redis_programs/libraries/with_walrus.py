from urls import HERE, THERE
from walrus import Database, IntegerField, Model, TextField

here, there = Database.from_url(HERE), Database.from_url(THERE)

here.Hash("hash").update(name="Charlie", age=3)
assert there.Hash("hash").as_dict(decode=True) == {"name": "Charlie", "age": "3"}
here.List("list").extend(["a", "b", "c"])
del here.List("list")[1]
assert list(there.List("list")) == [b"a", b"c"]
here.Array("array").extend(["a", "b", "c"])
assert there.Array("array").pop() == b"c"
here.bloom_filter("filter").add("seen")
assert "seen" in there.bloom_filter("filter") and "unseen" not in there.bloom_filter("filter")

assert here.lock("lock", ttl=600_000).acquire() and not there.lock("lock").acquire(block=False)
assert [db.rate_limit("api", limit=2, per=600).limit("ada") for db in (here, there, here)] == [False, False, True]

for title in ("red fox", "red hen", "blue jay"):
    here.autocomplete().store(title)
assert list(there.autocomplete().search("re")) == ["red fox", "red hen"]


class Person(Model):
    __database__ = here
    name = TextField(primary_key=True)
    age = IntegerField(index=True)
    note = TextField(fts=True)


for name, age, note in (("ada", 36, "writes programs"), ("bob", 20, "reads programs"), ("eve", 50, "listens")):
    Person.create(name=name, age=age, note=note)
assert [person.name for person in Person.query(Person.age > 30, order_by=Person.age.desc())] == ["eve", "ada"]
assert [person.name for person in Person.query(Person.note.search("programs"), order_by=Person.name)] == ["ada", "bob"]
