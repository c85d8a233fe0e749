"""The products of the shop."""

from django.db import migrations, models

ITEMS = [
    ("Assam, 250 g", "Assam"),
    ("Darjeeling, 250 g", "Darjeeling"),
    ("Sencha, 100 g", "Sencha"),
    ("Matcha, 40 g", "Matcha"),
    ("Iron teapot", "Iron teapot"),
    ("Tasting box", "Tasting box"),
]


class Migration(migrations.Migration):
    dependencies = [("example_project", "0004_magazine")]
    operations = [
        migrations.CreateModel(
            name="Product",
            fields=[
                ("id", models.BigAutoField(auto_created=True, primary_key=True, serialize=False, verbose_name="ID")),
                ("item", models.CharField(choices=ITEMS, max_length=60, unique=True)),
                ("stock", models.IntegerField()),
            ],
        )
    ]
