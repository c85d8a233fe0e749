"""The models and migration steps that turn a column into a ref field."""

COLUMN = "class Article(models.Model):\n    views = models.IntegerField(default=0)"
REF = "class Article(models.Model):\n    views = DRefCounterField()"
DROP = 'RemoveField("article", "views")'
COPY = 'CopyToRefs("Article", "views", "views")'
FINISH = 'FinishCopyToRefs("Article", "views", "views")'
TOOLS = """
        def sql(text):
            cursor = django.db.connection.cursor()
            cursor.execute(text)
            return list(cursor.fetchall())
        def refused(command, *words):
            before = manage("showmigrations shop")
            said = manage(command)
            assert "FAILED" in said and all(word in said for word in words), said
            assert manage("showmigrations shop") == before
        def succeeds(command):
            assert "FAILED" not in (said := manage(command)), said
"""
